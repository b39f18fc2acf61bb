//! Values of the library and of applications in serde's formats.

use std::fmt::Debug;
use std::net::SocketAddr;

use memberlist::RunId;
use memberlist::typed::msgpack;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize, PartialEq, Debug)]
struct Endpoint {
    addr: SocketAddr,
}

const ENDPOINT: Endpoint =
    Endpoint { addr: SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 80) };

#[test]
fn a_run_id_deserializes_from_eight_hexadecimal_digits() {
    let parse = |digits: &str| serde_json::from_value::<RunId>(digits.into());
    let id = parse("00c0ffee").unwrap();
    assert_eq!(id.to_string(), "00c0ffee");
    assert_eq!(msgpack::decode(&msgpack::encode(&id).unwrap()), Ok(id));
    for digits in ["", "c0ffee", "000c0ffee", "+0c0ffee", "-0c0ffee", "00c0ffeg"] {
        let error = parse(digits).unwrap_err().to_string();
        assert!(error.contains("eight hexadecimal digits"), "{error}");
    }
}

#[test]
fn an_address_in_a_buffered_type_needs_the_readable_pair_and_the_error_names_it() {
    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    #[serde(tag = "type")]
    enum Tagged {
        Http { addr: SocketAddr },
    }
    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    #[serde(untagged)]
    enum Untagged {
        Http(Endpoint),
    }
    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    struct Flattened {
        #[serde(flatten)]
        endpoint: Endpoint,
    }
    fn check<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: T) {
        let error = msgpack::decode::<T>(&msgpack::encode(&value).unwrap()).unwrap_err();
        assert!(error.to_string().contains("msgpack::encode_readable"), "{error}");
        assert_eq!(msgpack::decode_readable(&msgpack::encode_readable(&value).unwrap()), Ok(value));
    }
    check(Tagged::Http { addr: ENDPOINT.addr });
    check(Untagged::Http(ENDPOINT));
    check(Flattened { endpoint: ENDPOINT });
}

#[test]
fn both_encoders_keep_their_bytes() {
    let compact = b"\x81\xa4addr\x81\xa2V4\x92\x94\x7f\x00\x00\x01\x50";
    assert_eq!(msgpack::encode(&ENDPOINT).unwrap(), compact[..]);
    let readable = b"\x81\xa4addr\xac127.0.0.1:80";
    assert_eq!(msgpack::encode_readable(&ENDPOINT).unwrap(), readable[..]);
    assert_eq!(msgpack::decode_readable(readable), Ok(ENDPOINT));
}

#[test]
fn the_readable_decoder_rejects_deep_nesting_and_trailing_bytes() {
    assert!(msgpack::decode_readable::<IgnoredAny>(&[0x91; 100_000]).is_err());
    assert!(msgpack::decode_readable::<u8>(&[1, 2]).is_err());
}
