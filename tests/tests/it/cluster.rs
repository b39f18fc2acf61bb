//! Whole clusters: every scenario over UDP and TCP, over QUIC, over TCP with TLS, and over the in-memory network in virtual time.

mod net {
    use memberlist::net::NetTransport;
    memberlist_tests::every_scenario!(real NetTransport);
    mod large {
        use super::*;
        memberlist_tests::instantiate!(real NetTransport { streams: [large_messages_wait_for_memory] });
    }
    mod blocked_threads {
        use super::*;
        memberlist_tests::every_blocking_scenario!(NetTransport);
    }
}

mod quic {
    use memberlist::quic::QuicTransport;
    memberlist_tests::every_scenario!(real QuicTransport);
    mod blocked_threads {
        use super::*;
        memberlist_tests::every_blocking_scenario!(QuicTransport);
    }
}

mod tcp {
    use memberlist::tcp::TcpTransport;
    memberlist_tests::every_scenario!(real TcpTransport);
    mod blocked_threads {
        use super::*;
        memberlist_tests::every_blocking_scenario!(TcpTransport);
    }
}

mod memory {
    use memberlist::memory::MemoryTransport;
    memberlist_tests::every_scenario!(virtual MemoryTransport);
}

/// All nodes use Go's format.
mod hashicorp {
    use memberlist::memory::MemoryTransport;
    use memberlist_tests::wire_formats::{Hashicorp, WithFormat};
    memberlist_tests::every_scenario_of_any_format!(virtual WithFormat<Hashicorp, MemoryTransport>);
}

/// All nodes accept both formats.
mod mixed {
    use memberlist::memory::MemoryTransport;
    use memberlist_tests::wire_formats::{Mixed, WithFormat};
    memberlist_tests::every_scenario_of_any_format!(virtual WithFormat<Mixed, MemoryTransport>);
}
