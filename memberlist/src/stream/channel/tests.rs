//! Tests of deadlines and errors on one stream.

use memberlist_protocol::wire::WireFormat;
use tokio::io::{AsyncRead, duplex};

use super::*;
use crate::layers::Layers;

#[tokio::test(start_paused = true)]
async fn an_unopened_frame_must_arrive_within_one_timeout() {
    use memberlist_security::{KeySize, Keyring, SecretKey, Version};

    let key = SecretKey::generate(KeySize::Bits128).unwrap();
    let encryption = crate::config::Encryption::new(Keyring::new(key));
    let sealing = crate::layers::Sealing::new(Some(&encryption), Version::V1);
    let (format, label) = (WireFormat::Hashicorp, Default::default());
    let layers = Arc::new(Layers::new(format, label, true, Default::default(), sealing));
    let context =
        StreamContext { format, layers, ..StreamContext::testing("own", Default::default()) };
    let (near, mut far) = duplex(1 << 16);
    let began = Instant::now();
    let trickle = async {
        far.write_all(&[0x0A, 0x01, 0, 0, 0]).await?;
        for _ in 0..60 {
            far.write_all(&[7; READ_BYTES]).await?;
            tokio::time::sleep(context.timeout / 2).await;
        }
        Ok::<_, io::Error>(())
    };
    let received = async {
        let received = Channel::accepted(Box::new(near), context.clone()).receive().await;
        (received, began.elapsed())
    };
    let (_, (received, took)) = tokio::join!(trickle, received);
    assert!(matches!(received, Err(ChannelError::Stalled(_))), "{received:?}");
    assert!(took <= 2 * context.timeout, "{took:?}");
}

/// The reading half of a TLS connection whose peer has sent an alert.
struct Alert;

impl AsyncRead for Alert {
    fn poll_read(
        self: std::pin::Pin<&mut Self>,
        _: &mut std::task::Context<'_>,
        _: &mut tokio::io::ReadBuf<'_>,
    ) -> std::task::Poll<io::Result<()>> {
        Err(io::Error::new(io::ErrorKind::InvalidData, "certificate rejected")).into()
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_request_reports_the_alert_of_the_peer() {
    let (closed, _) = duplex(64);
    let stream = tokio::io::join(Alert, closed);
    let context = StreamContext::testing("a", Default::default());
    let mut channel = Channel::dialled(Box::new(stream), context, Dialect::Native, None);
    let error = channel.ask(MessageFrames::user(Dialect::Native, "hello".into())).await;
    assert_eq!(error.unwrap_err().to_string(), "certificate rejected");
}

/// The goodbye of an idle stream is such a byte.
#[tokio::test(start_paused = true)]
async fn a_byte_that_arrives_with_a_response_stays_unread() {
    use memberlist_security::{Keyring, SecretKey, Version};

    let encryption = crate::Encryption::new(Keyring::new(SecretKey::from_bytes(&[1; 32]).unwrap()));
    for encryption in [None, Some(&encryption)] {
        for extra in [&[][..], &[1]] {
            let sealing = crate::layers::Sealing::new(encryption, Version::V1);
            let context = StreamContext::testing("a", sealing);
            let (near, far) = duplex(1024);
            let mut opener =
                Channel::dialled(Box::new(near), context.clone(), Dialect::Native, None);
            opener.ask(MessageFrames::request(topics::IDLE, "a".into())).await.unwrap();

            let mut acceptor = Channel::accepted(Box::new(far), context);
            acceptor.receive().await.unwrap();
            acceptor.respond(0, "").await.unwrap();
            acceptor.into_stream().write_all(extra).await.unwrap();

            opener.receive().await.unwrap();
            assert_eq!(opener.has_unread_bytes(), !extra.is_empty());
        }
    }
}
