//! TLS across a firewall that drops large packets.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;

use memberlist_tests::program::{Agent, TempDir};

use crate::tls::{certs, tls_files};

/// Relays a connection unless its first message exceeds one packet, and otherwise stays silent.
fn relay(mut client: TcpStream, to: &str) -> io::Result<()> {
    let mut server = TcpStream::connect(to)?;
    let mut from_server = server.try_clone()?;
    let mut to_client = client.try_clone()?;
    thread::spawn(move || {
        io::copy(&mut from_server, &mut to_client).and(to_client.shutdown(Shutdown::Write))
    });

    let mut hello = [0; 4096];
    let len = client.read(&mut hello)?;
    if len > 1400 {
        return io::copy(&mut client, &mut io::sink()).map(drop);
    }
    server.write_all(&hello[..len])?;
    io::copy(&mut client, &mut server).map(drop)
}

#[test]
#[ignore = "slow"]
fn a_dropped_hello_is_diagnosed_and_classical_key_exchange_passes() {
    let dir = TempDir::new("large-hello");
    let out = dir.file("certs");
    certs(&out, &["a", "b", "c"], &[]);
    let start = |name: &'static str, more: &[&str]| {
        let files = tls_files(&out, name);
        let files: Vec<_> = files.iter().map(String::as_str).collect();
        Agent::start(name, &[&["--transport", "tcp"], &files[..], more].concat())
    };
    let a = start("a", &[]);
    let firewall = TcpListener::bind("127.0.0.1:0").unwrap();
    let seed = firewall.local_addr().unwrap();
    let to = a.addr.clone();
    thread::spawn(move || {
        for client in firewall.incoming() {
            let to = to.clone();
            thread::spawn(move || relay(client?, &to));
        }
    });

    let mut b = start("b", &[]);
    b.say(&format!("join {seed}"));
    b.wait("the diagnosis", |line| line.to_string().contains("large packets"));
    start("c", &["--classical-key-exchange", "--join", &seed.to_string()]).event_of("join", "a");
}
