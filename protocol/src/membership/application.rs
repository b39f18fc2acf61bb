//! Hooks for application decisions.

use std::sync::Arc;

use bytes::Bytes;

use crate::error::Refusal;
use crate::node::{Node, Peer};
use crate::wire::stream::RemoteRecord;

/// Synchronous hooks through which the state machine consults the application.
///
/// Every method has a default. They are called inline, so they must return quickly and never block.
pub trait Application {
    /// Decides whether a node may be a member.
    ///
    /// It is called for each announcement of another node that would change something. A rejected
    /// announcement is dropped and counted.
    ///
    /// # Errors
    /// Returns the reason for the rejection.
    fn admit_alive(&mut self, node: &Node) -> Result<(), Refusal> {
        let _ = node;
        Ok(())
    }

    /// Returns the record to store for a new or changed node.
    ///
    /// A process with many nodes, such as a simulation, can return one shared record for all its
    /// nodes.
    fn share(&mut self, node: Node) -> Arc<Node> {
        Arc::new(node)
    }

    /// Decides whether to merge with another cluster, given all its members. Both sides of a join
    /// call it.
    ///
    /// # Errors
    /// Returns the reason for the rejection.
    fn admit_merge(&mut self, peer: &Peer, nodes: &[RemoteRecord]) -> Result<(), Refusal> {
        let _ = (peer, nodes);
        Ok(())
    }

    /// Returns the payload of the ack that answers a member's ping.
    fn ack_payload(&mut self) -> Bytes {
        Bytes::new()
    }

    /// Returns whether [`user_broadcasts`](Self::user_broadcasts) may have something to send. While
    /// it returns `true`, gossip ticks continue even without updates.
    fn has_user_broadcasts(&mut self) -> bool {
        false
    }

    /// Returns user broadcasts for one packet.
    ///
    /// Each broadcast uses its length plus `overhead` of the `limit`, in bytes. Broadcasts above
    /// the limit are dropped and counted.
    fn user_broadcasts(&mut self, overhead: usize, limit: usize) -> Vec<Bytes> {
        let _ = (overhead, limit);
        Vec::new()
    }

    /// Returns how many bytes of missed broadcasts the application can take now. While this is 0,
    /// the state machine pulls none.
    fn message_room(&self) -> usize {
        usize::MAX
    }

    /// Returns whether the caller carries out
    /// [`StreamRequestKind::Watch`](crate::StreamRequestKind::Watch) and
    /// [`Dial`](crate::StreamRequestKind::Dial), over streams that show the end of a process.
    ///
    /// Without it, [`crash_detection`](crate::Config::crash_detection) has no effect. The state
    /// machine calls this once.
    fn supports_idle_streams(&self) -> bool {
        false
    }

    /// Returns whether the first packet to a member costs a connection, as it does over QUIC and
    /// TCP.
    ///
    /// If so, most packets go to a few partners that all nodes agree on. Called only once.
    fn needs_connections(&self) -> bool {
        false
    }

    /// Returns whether the caller authenticates packets with keys. In the native format, this
    /// enables [replay protection](crate::replay). The state machine calls this once.
    fn has_keys(&self) -> bool {
        false
    }

    /// Returns whether the caller encrypts, with keys or through its transport. If so,
    /// [`compress_application_data`](crate::Config::compress_application_data) applies. The state
    /// machine calls this once.
    fn is_encrypted(&self) -> bool {
        self.has_keys()
    }

    /// Returns the fingerprints of the keys that admit hosts. The state machine calls this once,
    /// and announces them.
    fn join_keys(&self) -> Vec<crate::keys::KeyId> {
        Vec::new()
    }

    /// Returns what to announce for a join key's fingerprint. All members must agree on this.
    ///
    /// A generated key changes how well packets compress, and so when gossip uses up its budget. A
    /// simulation must therefore replace the fingerprint, or its runs don't repeat.
    #[doc(hidden)]
    fn announced_key(&self, key: crate::keys::KeyId) -> crate::keys::KeyId {
        key
    }

    /// Returns whether only nodes of this cluster can answer, because the caller enforces a label,
    /// a key or certificates.
    ///
    /// If so, [`check_seeds`](crate::Membership::check_seeds) also joins a seed that was replaced
    /// under another name.
    fn identifies_cluster(&self) -> bool {
        false
    }

    /// Returns a number from the system's random generator.
    ///
    /// A node whose memory was restored from a snapshot needs it for a new run id, since its own
    /// generator was restored too. With `None`, the node uses that generator.
    fn fresh_seed(&mut self) -> Option<u64> {
        None
    }

    /// Returns whether this node may ping a member over a stream if its packets are lost. Go has
    /// the opposite setting, `DisableTcpPingsForNode`.
    fn allows_stream_ping(&mut self, node: &Node) -> bool {
        let _ = node;
        true
    }
}

impl Application for () {}

/// Calls `Application::share`, restoring the name if the application changed it, since the table is
/// indexed by name.
pub(crate) fn share(app: &mut dyn Application, node: Node) -> Arc<Node> {
    let id = node.id.clone();
    let shared = app.share(node);
    if shared.id == id { shared } else { Arc::new(Node { id, ..(*shared).clone() }) }
}
