//! Tests of deadlines, errors and replay protection on one stream.

use memberlist_protocol::wire::WireFormat;
use memberlist_security::{KeySize, Keyring, SecretKey, Version};
use tokio::io::{AsyncRead, BufWriter, duplex};

use super::*;
use crate::layers::Layers;

#[tokio::test(start_paused = true)]
async fn an_unopened_frame_must_arrive_within_one_timeout() {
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

#[tokio::test(start_paused = true)]
async fn a_failed_request_reports_that_the_peer_uses_tls() {
    let tls_alert: &[u8] = &[0x15, 3, 3, 0, 2, 2, 50];
    let (closed, _) = duplex(64);
    let stream = tokio::io::join(tls_alert, closed);
    let context = StreamContext::testing("a", Default::default());
    let mut channel = Channel::dialled(Box::new(stream), context, Dialect::Native, None);
    let asked = channel.ask(MessageFrames::user(Dialect::Native, "hello".into())).await;
    assert!(matches!(asked, Err(ChannelError::Layer(LayerError::OtherTransport))), "{asked:?}");
}

/// The goodbye of an idle stream is such a byte.
#[tokio::test(start_paused = true)]
async fn a_byte_that_arrives_with_a_response_stays_unread() {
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

/// Returns the context of a node that has a key, and accepts both formats and plaintext.
fn lenient(encrypt_outgoing: bool) -> StreamContext {
    let keyring = Keyring::new(SecretKey::from_bytes(&[1; 32]).unwrap());
    let mut encryption = crate::Encryption::new(keyring);
    encryption.encrypt_outgoing = encrypt_outgoing;
    encryption.verify_incoming = false;

    let sealing = crate::layers::Sealing::new(Some(&encryption), Version::V1);
    let format = WireFormat::Mixed;
    let layers = Layers::new(format, Default::default(), true, Default::default(), sealing);
    let context = StreamContext::testing("a", Default::default());
    StreamContext { format, layers: Arc::new(layers), ..context }
}

/// Returns the opener and the acceptor of a stream in the native format.
fn connect(context: &StreamContext) -> (Channel, Channel) {
    let (near, far) = duplex(1 << 20);
    let opener = Channel::dialled(Box::new(near), context.clone(), Dialect::Native, None);
    (opener, Channel::accepted(Box::new(far), context.clone()))
}

fn hello() -> MessageFrames {
    MessageFrames::user(Dialect::Native, "hello".into())
}

#[tokio::test(start_paused = true)]
async fn only_an_encrypted_challenge_is_answered() {
    for is_encrypted in [true, false] {
        let (mut opener, mut acceptor) = connect(&lenient(is_encrypted));
        opener.ask(hello()).await.unwrap();
        acceptor.receive().await.unwrap();
        acceptor.send(MessageFrames::request(topics::CHALLENGE, "nonce".into())).await.unwrap();
        opener.receive_or_answer_challenge().await.unwrap();

        let echo = StreamItem::Request { topic: topics::CHALLENGE, body: "nonce".into() };
        assert_eq!(acceptor.receive().await.ok(), is_encrypted.then_some(echo));
    }
}

#[tokio::test(start_paused = true)]
async fn a_response_is_fresh_only_after_an_encrypted_request_in_the_native_format() {
    for (dialect, is_encrypted, is_fresh) in [
        (Dialect::Native, true, true),
        (Dialect::Native, false, false),
        (Dialect::Hashicorp, true, false),
    ] {
        let (near, far) = duplex(1024);
        let mut opener = Channel::dialled(Box::new(near), lenient(is_encrypted), dialect, None);
        let mut acceptor = Channel::accepted(Box::new(far), lenient(true));
        opener.ask(MessageFrames::user(dialect, "hello".into())).await.unwrap();
        acceptor.receive().await.unwrap();
        acceptor.send_error("no").await.unwrap();
        opener.receive().await.unwrap();

        assert!(opener.opened_with().is_some());
        assert_eq!(opener.fresh_key().is_some(), is_fresh, "{dialect:?} {is_encrypted}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_opener_cannot_opt_out_of_the_challenge() {
    let (mut opener, mut acceptor) = connect(&lenient(true));
    opener.number = FrameNumber::default();
    opener.ask(hello()).await.unwrap();
    assert!(acceptor.receive_fresh().await.is_err());
}

/// The stream buffers writes as TLS does, so only its flush and its shutdown wait for the peer.
#[tokio::test(start_paused = true)]
async fn a_peer_that_never_reads_cannot_block_a_flush_or_a_shutdown() {
    let context = StreamContext::testing("a", Default::default());
    let limit = context.timeout * 2;
    let (near, _far) = duplex(1);
    let mut channel = Channel::accepted(Box::new(BufWriter::new(near)), context);

    let sent = timeout(limit, channel.send(hello())).await;
    assert!(matches!(sent, Ok(Err(ChannelError::Stalled(_)))), "{sent:?}");
    let finished = timeout(limit, channel.finish()).await;
    assert!(matches!(finished, Ok(Err(ChannelError::Stalled(_)))), "{finished:?}");
}

#[tokio::test(start_paused = true)]
async fn a_rejected_peer_cannot_keep_its_stream_open() {
    let context = StreamContext::testing("a", Default::default());
    let (_opener, mut acceptor) = connect(&context);
    let finished = timeout(context.timeout * 2, acceptor.finish_refused()).await;
    assert!(matches!(finished, Ok(Ok(()))), "{finished:?}");
}

#[tokio::test(start_paused = true)]
async fn a_delta_sync_holds_its_memory_until_it_is_merged() {
    let context = StreamContext::testing("a", Default::default());
    let all = context.memory.available();
    let (mut opener, mut acceptor) = connect(&context);
    let bytes = vec![7; 4 * FREE_BYTES];
    let mut body = SyncBody::read(&bytes, &context.sync_limits);
    opener.ask(MessageFrames::request(topics::SYNC, bytes.into())).await.unwrap();
    acceptor.receive().await.unwrap();

    acceptor.hold_sync(&mut body).await.unwrap();
    drop(acceptor);
    assert!(context.memory.available() < all, "the memory is free before the merge");
    drop(body);
    assert_eq!(context.memory.available(), all);
}

/// Anything else could be the rest of a recording.
#[tokio::test(start_paused = true)]
async fn nothing_may_precede_the_response_to_a_challenge() {
    let (mut opener, mut acceptor) = connect(&lenient(true));
    opener.ask(MessageFrames::request(topics::APP_STATE, "question".into())).await.unwrap();
    opener.ask(hello()).await.unwrap();

    let (request, _) = tokio::join!(acceptor.receive_fresh(), opener.receive_or_answer_challenge());
    assert!(matches!(request, Err(ChannelError::Replayed)), "{request:?}");
}

/// No memory limit covers a batch, so a long one must be rejected before it is complete.
#[tokio::test(start_paused = true)]
async fn a_batch_above_the_limit_is_rejected() {
    use super::duplex::MAX_BATCH_BYTES;

    for len in [MAX_BATCH_BYTES, MAX_BATCH_BYTES + 1, 4 << 20] {
        let context = StreamContext::testing("a", Default::default());
        let (mut opener, acceptor) = connect(&context);
        let batch = MessageFrames::user(Dialect::Native, vec![7; len].into());
        let sending = tokio::spawn(async move { opener.send(batch).await });

        let received = acceptor.split().0.receive(context.timeout).await.map(|batch| batch.len());
        match received {
            Ok(received) => assert_eq!(received, MAX_BATCH_BYTES),
            Err(ChannelError::Content(_)) => assert!(len > MAX_BATCH_BYTES),
            Err(error) => panic!("{len} bytes: {error}"),
        }
        // Only the longest batch exceeds the stream's buffer.
        assert_eq!(sending.await.unwrap().is_ok(), len < 1 << 20, "{len} bytes");
    }
}
