//! The one list of scenarios, and the setups that run it.
//!
//! A setup runs every scenario, unless its entry at the end of this file gives a reason for omitting a section.
//!
//! A setup that `repeats` a similar one runs only the sections on connections, crashes, keys and certificates by
//! default. `.ci/full transports` runs the others.

/// Makes a test of each scenario. Makes none if the first brackets hold a reason. If the second ones name a similar
/// setup, the tests are ignored by default.
///
/// | runtime | threads | clock |
/// |---|---|---|
/// | `real` | 2 | real time |
/// | `single` | 1 | real time |
/// | `virtual` | 1 | Virtual time, which jumps to the next timer when all tasks wait. Only for the in-memory network. |
/// | `paced` | 1 | Virtual time for sockets. It follows real time, but omits stalls of the thread. |
macro_rules! section {
    ($name:ident, $setup:ident, $runtime:ident, [$reason:literal], $similar:tt, $scenarios:tt) => {};
    ($name:ident, $setup:ident, $runtime:ident, [], $similar:tt, { $($file:ident: [$($scenario:ident),* $(,)?],)* }) => {
        mod $name {
            $($(section!(@test $setup, $runtime, $similar, $file, $scenario);)*)*
        }
    };
    (@test $setup:ident, $runtime:ident, [$($similar:literal)?], $file:ident, $scenario:ident) => {
        section!(@$runtime $(#[ignore = $similar])? async fn $scenario() {
            crate::scenarios::$file::$scenario(memberlist_tests::Setup::$setup).await;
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

macro_rules! every_scenario {
    (
        $setup:ident, $runtime:ident
        $(, repeats: $similar:literal)?
        $(, no_native_format: $no_native_format:literal)?
        $(, no_real_time: $no_real_time:literal)?
        $(, no_crashes: $no_crashes:literal)?
        $(, no_keys: $no_keys:literal)?
        $(, no_missing_keys: $no_missing_keys:literal)?
        $(, no_certificates: $no_certificates:literal)?
    ) => {
        section!(connections, $setup, $runtime, [], [], {
            join: [
                a_node_can_list_itself_as_a_seed,
                a_join_burst_converges,
                two_clusters_merge,
            ],
            restart: [
                a_dead_node_can_return,
                a_node_can_restart_before_its_failure_is_detected,
                members_find_a_restarted_node,
                another_node_at_the_address_of_a_dead_member_stays_apart,
            ],
            partition: [
                a_short_partition_causes_no_deaths,
                a_long_partition_heals,
            ],
            streams: [reliable_messages_arrive_unchanged],
            shutdown: [
                shutdown_frees_the_port,
                dropping_the_last_handle_ends_the_node,
            ],
            large: [a_large_cluster_follows_updates_failures_and_returns],
        });
        section!(general, $setup, $runtime, [], [$($similar)?], {
            join: [
                each_seed_has_its_own_result,
                a_dropped_join_closes_its_streams,
                failed_joins_return_typed_errors,
            ],
            leave: [
                the_leave_message_reaches_all_members,
                a_node_can_leave_twice,
                the_last_member_leaves_without_waiting_for_gossip,
                a_leave_can_time_out,
                a_node_can_join_again_after_its_leave,
                all_members_can_leave_together,
                a_leave_waits_for_broadcasts,
                a_leave_reports_unsent_broadcasts,
            ],
            restart: [
                a_killed_node_is_declared_dead,
                a_reaped_node_can_return,
                a_restart_at_the_same_incarnation_updates_the_meta,
                a_dead_node_can_return_at_another_address,
                a_node_that_left_can_return_at_another_address,
            ],
            partition: [
                a_partition_heals_after_the_members_are_reaped,
                indirect_probes_keep_a_member_alive,
                stream_probes_keep_a_member_alive,
                members_stay_alive_without_streams,
            ],
            messages: [
                broadcasts_reach_all_other_members,
                packets_carry_messages_to_one_member,
                packets_for_a_slow_application_are_dropped,
            ],
            streams: [
                invalid_messages_open_no_stream,
                messages_without_a_reader_are_rejected,
                a_reliable_message_reaches_a_restarted_member,
            ],
            members: [
                a_view_settles_after_a_join,
                new_meta_reaches_all_members,
                meta_above_the_limit_is_rejected,
                a_ping_measures_the_round_trip,
                a_cluster_works_over_ipv6,
                concurrent_calls_are_all_answered,
            ],
            decisions: [
                application_states_are_exchanged,
                a_delegate_that_panics_at_admission_admits_no_node,
                a_delegate_that_panics_at_its_state_fails_the_exchange,
                a_node_can_be_rejected_by_one_member,
                a_joiner_can_reject_a_merge,
                a_seed_can_reject_a_joiner,
                clusters_with_incompatible_versions_do_not_merge,
                the_first_node_keeps_a_claimed_name,
            ],
            callbacks: [callbacks_can_use_their_node],
            subscriptions: [
                subscribers_receive_all_events_in_order,
                a_slow_subscriber_receives_a_snapshot,
            ],
            shutdown: [
                calls_return_closed_after_shutdown,
                shutdown_ends_waiting_calls,
                an_exchange_does_not_keep_a_node_running,
            ],
        });
        section!(exact_health, $setup, paced, [], [$($similar)?], {
            members: [members_without_a_fault_have_no_findings],
            partition: [a_node_that_receives_nothing_is_declared_dead],
        });
        section!(native_format, $setup, $runtime, [$($no_native_format)?], [$($similar)?], {
            messages: [broadcasts_are_delivered_once, a_fast_sender_is_slowed_down],
            member_state: [
                maps_reach_joiners_and_agree_after_a_partition,
                a_restart_is_a_removal_and_an_insert,
                a_sharded_service_starts_with_twenty_members,
            ],
            requests: [
                requests_return_their_answers,
                two_nodes_answer_each_other_with_full_queues,
                a_thousand_nested_requests_each_way_succeed,
                unanswered_requests_hold_up_no_request_and_no_message,
                senders_wait_for_a_receiver_at_its_limit_of_streams,
                expired_requests_free_their_memory,
                a_handler_sees_that_its_sender_has_given_up,
                a_leave_delivers_the_last_answer,
                requests_end_when_their_member_is_declared_dead,
                each_failure_of_a_request_has_its_own_error,
                requests_fail_during_a_partition_and_succeed_after_it,
            ],
            streams: [
                a_slow_application_delays_reliable_senders,
                waiting_messages_leave_streams_for_the_protocol,
                many_senders_share_few_connections,
            ],
        });
        section!(large_messages, $setup, paced, [$($no_native_format)?], [$($similar)?], {
            streams: [large_messages_wait_for_memory],
        });
        every_scenario!(@blocking blocked_threads, $setup, real, [$($no_real_time)?], [$($similar)?]);
        every_scenario!(@blocking blocked_only_thread, $setup, single, [$($no_real_time)?], [$($similar)?]);
        section!(slow_decisions, $setup, real, [$($no_real_time)?], [$($similar)?], {
            decisions: [a_slow_admission_does_not_make_the_seed_busy],
        });
        // Windows does not show crashes.
        #[cfg(not(windows))]
        section!(crashes, $setup, $runtime, [$($no_crashes)?], [], {
            crashes: [
                a_crash_is_detected_before_a_suspicion_expires,
                a_partition_does_not_look_like_a_crash,
                the_wan_preset_detects_crashes,
            ],
        });
        section!(keys, $setup, $runtime, [$($no_keys)?], [], {
            encryption: [
                clusters_with_different_labels_do_not_mix,
                a_running_cluster_gets_a_label,
                a_label_that_is_too_long_is_an_error,
                key_changes_that_would_cut_off_members_are_rejected,
                a_key_rotation_loses_no_messages,
                a_stream_uses_one_key_until_its_end,
                a_repeated_rotation_continues_with_the_same_key,
                labels_and_key_rotations_work_together,
            ],
            lockouts: [
                a_region_returns_after_a_rotation_during_its_cut,
                a_host_with_only_the_join_key_joins_after_rotations,
                a_member_whose_older_key_no_peer_has_takes_the_newer_one,
                a_forced_rotation_locks_out_and_health_names_the_key,
                a_restart_during_a_rotation_forgets_no_failed_member,
                edits_of_a_secret_rotate_the_key,
                a_keyring_file_that_is_broken_or_early_cuts_off_nobody,
            ],
            streams: [a_removed_key_ends_the_reuse_of_a_stream],
            removed_keys: [
                a_removed_key_begins_no_exchange_on_an_earlier_stream,
                a_call_that_a_rotation_overtakes_is_repeated_with_the_new_key,
            ],
            rejections: [a_rejection_differs_from_an_unreachable_seed],
            replay: [recorded_traffic_has_no_effect, a_packet_reaches_a_non_member_once],
        });
        section!(missing_keys, $setup, $runtime, [$($no_keys)? $($no_missing_keys)?], [], {
            encryption: [
                nodes_with_another_key_or_none_cannot_join_and_report_the_reason,
                rejected_packets_are_counted_by_reason,
                a_running_cluster_changes_to_encryption,
                requests_share_a_stream_while_keys_are_introduced,
                plaintext_requests_about_keys_are_rejected,
            ],
        });
        section!(large_state_with_keys, $setup, paced, [$($no_keys)? $($no_missing_keys)?], [], {
            encryption: [a_node_with_a_large_state_and_another_key_receives_the_reason],
        });
        section!(certificates, $setup, $runtime, [$($no_certificates)?], [], {
            certificates: [
                only_valid_certificates_of_the_ca_give_access,
                a_certificate_for_another_name_is_an_error_at_the_start,
                a_node_can_only_join_with_the_name_of_its_certificate,
                a_failed_reload_keeps_the_current_certificate,
                connections_survive_a_certificate_that_peers_reject,
                the_ca_is_replaced_in_three_steps,
                a_member_of_a_removed_ca_returns_with_a_new_certificate,
            ],
            rejections: [a_failed_handshake_is_a_rejection],
            certificate_files: [
                unusable_renewals_are_refused,
                an_early_certificate_takes_effect_at_its_time,
                a_revoked_member_is_disconnected,
                a_revocation_ends_open_streams,
                metrics_show_expiries_and_a_failed_reload,
            ],
        });
        section!(certificate_health, $setup, paced, [$($no_certificates)?], [], {
            certificate_files: [an_expiry_shows_in_the_status_and_the_health],
        });
    };
    (@blocking $name:ident, $setup:ident, $runtime:ident, $reason:tt, $similar:tt) => {
        section!($name, $setup, $runtime, $reason, $similar, {
            callbacks: [
                notifications_can_wait_for_their_node,
                a_blocked_notification_does_not_stall_the_node,
                a_slow_delegate_receives_a_snapshot,
                a_joiner_can_wait_for_the_state_of_its_seed,
            ],
        });
    };
}

mod net_with_keys {
    every_scenario!(
        NetWithKeys, real,
        no_keys: "these scenarios choose the keys of each node, and `net` runs them",
        no_certificates: "the transport has no TLS"
    );
}

mod net {
    every_scenario!(
        Net, real,
        repeats: "repeats `net_with_keys`",
        no_certificates: "the transport has no TLS"
    );
}

mod quic_with_keys {
    every_scenario!(
        QuicWithKeys, real,
        no_missing_keys: "the handshake needs a common key, so `quic` runs these scenarios",
        no_certificates: "the key replaces them"
    );
}

mod quic {
    every_scenario!(Quic, real, repeats: "repeats `quic_with_keys`");
}

mod tcp_with_tls {
    every_scenario!(TcpWithTls, real);
}

mod tcp {
    every_scenario!(
        Tcp, real,
        repeats: "repeats `tcp_with_tls`",
        no_certificates: "TLS is disabled"
    );
}

mod own_streams {
    every_scenario!(
        Streams, real,
        repeats: "repeats `tcp_with_tls`",
        no_certificates: "the transport has no TLS"
    );
}

mod memory {
    every_scenario!(
        Memory, virtual,
        no_real_time: "virtual time does not advance while a thread is blocked",
        no_crashes: "the in-memory network does not show crashes",
        no_keys: "a sender that never waits stops virtual time; `keys/rotations.rs` has rotations in memory",
        no_certificates: "the transport has no TLS"
    );
}

mod hashicorp {
    every_scenario!(
        Hashicorp, virtual,
        no_native_format: "Go's format has no receipts, and its nodes do not forward broadcasts",
        no_real_time: "virtual time does not advance while a thread is blocked",
        no_crashes: "the in-memory network does not show crashes",
        no_keys: "Go's format has no key requests",
        no_certificates: "the transport has no TLS"
    );
}

mod mixed {
    every_scenario!(
        Mixed, virtual,
        no_native_format: "members use Go's format until their first probe",
        no_real_time: "virtual time does not advance while a thread is blocked",
        no_crashes: "the in-memory network does not show crashes",
        no_keys: "members use Go's format until their first probe",
        no_certificates: "the transport has no TLS"
    );
}
