//! The setups that run the scenarios. A scenario is a function that takes a `Setup`, and panics if
//! a check fails.
//!
//! A file lists its scenarios with [`scenarios`], by their kind. Each scenario becomes one test for
//! each setup, in a module such as `over_quic_with_keys`. A setup that `repeats` a similar one runs
//! only the kinds about connections, crashes, keys and certificates by default.
//! `.ci/full transports` runs the others.

/// Makes the tests of a file's scenarios. [`setup`] has the kinds.
macro_rules! scenarios {
    ($($kind:ident: $names:tt,)*) => {
        $(mod $kind {
            every_setup!($kind, $names);
        })*
    };
}

/// The list of setups, each with the reasons for the kinds that it omits.
macro_rules! every_setup {
    ($kind:ident, $names:tt) => {
        setup!($kind, $names, over_net_with_keys: NetWithKeys, real,
            no_keys: "these scenarios choose the keys of each node, and `over_net` runs them",
            no_certificates: "the transport has no TLS");
        setup!($kind, $names, over_net: Net, real,
            repeats: "repeats `over_net_with_keys`",
            no_certificates: "the transport has no TLS");
        setup!($kind, $names, over_quic_with_keys: QuicWithKeys, real,
            no_missing_keys: "the handshake needs a common key, so `over_quic` runs these scenarios",
            no_certificates: "the key replaces them");
        setup!($kind, $names, over_quic: Quic, real,
            repeats: "repeats `over_quic_with_keys`");
        setup!($kind, $names, over_tcp_with_tls: TcpWithTls, real);
        setup!($kind, $names, over_tcp: Tcp, real,
            repeats: "repeats `over_tcp_with_tls`",
            no_certificates: "TLS is disabled");
        setup!($kind, $names, over_own_streams: Streams, real,
            repeats: "repeats `over_tcp_with_tls`",
            no_certificates: "the transport has no TLS");
        setup!($kind, $names, in_memory: Memory, virtual,
            no_real_time: "virtual time does not advance while a thread is blocked",
            no_crashes: "the in-memory network does not show crashes",
            no_keys: "a sender that never waits stops virtual time; `keys/rotations.rs` has rotations in memory",
            no_certificates: "the transport has no TLS");
        setup!($kind, $names, in_memory_hashicorp: Hashicorp, virtual,
            no_native_format: "Go's format has no receipts, and its nodes do not forward broadcasts",
            no_real_time: "virtual time does not advance while a thread is blocked",
            no_crashes: "the in-memory network does not show crashes",
            no_keys: "Go's format has no key requests",
            no_certificates: "the transport has no TLS");
        setup!($kind, $names, in_memory_mixed: Mixed, virtual,
            no_native_format: "members use Go's format until their first probe",
            no_real_time: "virtual time does not advance while a thread is blocked",
            no_crashes: "the in-memory network does not show crashes",
            no_keys: "members use Go's format until their first probe",
            no_certificates: "the transport has no TLS");
    };
}

/// Makes the tests of one kind for one setup.
macro_rules! setup {
    (
        $kind:ident, $names:tt, $module:ident: $setup:ident, $runtime:ident
        $(, repeats: $similar:literal)?
        $(, no_native_format: $no_native_format:literal)?
        $(, no_real_time: $no_real_time:literal)?
        $(, no_crashes: $no_crashes:literal)?
        $(, no_keys: $no_keys:literal)?
        $(, no_missing_keys: $no_missing_keys:literal)?
        $(, no_certificates: $no_certificates:literal)?
    ) => {
        mod $module {
            macro_rules! kind {
                (connections) => {
                    tests!($setup, $runtime, [], [], $names);
                };
                (general) => {
                    tests!($setup, $runtime, [], [$($similar)?], $names);
                };
                (exact_health) => {
                    tests!($setup, paced, [], [$($similar)?], $names);
                };
                (native_format) => {
                    tests!($setup, $runtime, [$($no_native_format)?], [$($similar)?], $names);
                };
                (large_messages) => {
                    tests!($setup, paced, [$($no_native_format)?], [$($similar)?], $names);
                };
                (blocked_threads) => {
                    tests!($setup, real, [$($no_real_time)?], [$($similar)?], $names);
                };
                (blocked_only_thread) => {
                    tests!($setup, single, [$($no_real_time)?], [$($similar)?], $names);
                };
                (slow_decisions) => {
                    tests!($setup, real, [$($no_real_time)?], [$($similar)?], $names);
                };
                (crashes) => {
                    tests!($setup, $runtime, [$($no_crashes)?], [], $names);
                };
                (keys) => {
                    tests!($setup, $runtime, [$($no_keys)?], [], $names);
                };
                (missing_keys) => {
                    tests!($setup, $runtime, [$($no_keys)? $($no_missing_keys)?], [], $names);
                };
                (large_state_with_keys) => {
                    tests!($setup, paced, [$($no_keys)? $($no_missing_keys)?], [], $names);
                };
                (certificates) => {
                    tests!($setup, $runtime, [$($no_certificates)?], [], $names);
                };
                (certificate_health) => {
                    tests!($setup, paced, [$($no_certificates)?], [], $names);
                };
            }
            kind!($kind);
        }
    };
}

/// Makes a test of each scenario. Makes none if the first brackets hold a reason. If the second
/// ones name a similar setup, the tests are ignored by default.
///
/// | runtime | threads | clock |
/// |---|---|---|
/// | `real` | 2 | real time |
/// | `single` | 1 | real time |
/// | `virtual` | 1 | Virtual time, which jumps to the next timer when all tasks wait. Only for the in-memory network. |
/// | `paced` | 1 | Virtual time for sockets. It follows real time, but omits stalls of the thread. |
macro_rules! tests {
    ($setup:ident, $runtime:ident, [$reason:literal], $similar:tt, $names:tt) => {};
    ($setup:ident, $runtime:ident, [], $similar:tt, [$($(#[$slow:meta])? $name:ident,)*]) => {
        $(tests!(@test $setup, $runtime, $similar, $(#[$slow])? $name);)*
    };
    (@test $setup:ident, $runtime:ident, [$($similar:literal)?], $(#[$slow:meta])? $name:ident) => {
        tests!(@$runtime $(#[ignore = $similar])? $(#[$slow])? async fn $name() {
            super::super::$name(memberlist_tests::Setup::$setup).await;
        });
    };
    (@real $test:item) => {
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        $test
    };
    (@single $test:item) => {
        #[tokio::test]
        $test
    };
    (@paced $(#[$attribute:meta])? async fn $scenario:ident() $body:block) => {
        #[tokio::test(start_paused = true)]
        $(#[$attribute])?
        async fn $scenario() {
            memberlist::transport::conformance::pace_paused_clock();
            $body
        }
    };
    (@virtual $test:item) => {
        #[tokio::test(start_paused = true)]
        $test
    };
}
