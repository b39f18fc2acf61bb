//! Handovers of the primary key that the receiver rejects.

use memberlist_protocol::wire::stream::Busy;
use memberlist_transport::RateLimit;

use super::*;
use crate::keys::handover::send_primary_key;
use crate::stream::refused::{RETRY_AFTER, WRONG_KEY};

/// Sends key 2 under key 1 to a peer that gives this response, encrypted if it `has_key`. Returns
/// whether the sender warns.
async fn warns_of(response: MessageFrames, has_key: bool) -> bool {
    let network = MemoryNetwork::new(1);
    let far = network.bind(peer("member").addr).unwrap();
    let transport = network.bind("10.0.0.2:7946".parse().unwrap()).unwrap();
    let Side { context, keys } = side("sender", &[1]);
    let mut keys = Arc::into_inner(keys).unwrap();
    keys.apply(&KeyRequest::Install(key(2)), Network).await.unwrap();
    keys.apply(&KeyRequest::Activate(name(2).to_bytes(), None), Network).await.unwrap();
    keys.transfer_log = RateLimit::of(1);

    let responding = async {
        let (stream, _) = far.accept_stream().await.unwrap();
        let encryption = has_key.then(|| Encryption::new(Keyring::new(key(1))));
        let sealing = Sealing::new(encryption.as_ref(), Version::V1);
        let mut channel =
            Channel::accepted(Box::new(stream), StreamContext::testing("member", sealing));
        assert_eq!(channel.receive_fresh().await.is_ok(), has_key);
        channel.send(response).await.unwrap();
    };
    let client = KeyClient { transport: &transport, context: &context, keys: &keys };
    let receiver = peer("member");
    let ((), is_sent) = tokio::join!(responding, send_primary_key(client, &receiver, name(1)));
    assert!(!is_sent);

    // A warning would have used up the limit.
    keys.transfer_log.allow().is_none()
}

#[tokio::test(start_paused = true)]
async fn a_receiver_that_has_removed_the_older_key_causes_no_warning() {
    let busy = Busy { retry_after: RETRY_AFTER, others: Vec::new() };
    assert!(!warns_of(MessageFrames::busy(&busy), true).await);
    assert!(!warns_of(MessageFrames::error(Dialect::Native, WRONG_KEY), false).await);
    assert!(warns_of(MessageFrames::error(Dialect::Native, "disk full"), true).await);
}
