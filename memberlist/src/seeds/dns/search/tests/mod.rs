use std::future::ready;

use hickory_resolver::proto::op::ResponseCode;

use self::scripted::{look_up, parse, search_with};
use super::*;
use crate::seeds::dns::servers::{ATTEMPTS, Servers, is_unknown, response_code};
use crate::seeds::dns::{Answers, Dns, Lookup};
use crate::seeds::target::Target;

mod random;
mod scripted;

/// Checks what `seeds` resolves to and when, for both addresses and services.
async fn check(servers: &[&str], source: &str, millis: u128) {
    let service = look_up("seeds", SERVICES, servers).await;
    assert_eq!((service.found, service.millis), (format!("{source}/SRV"), millis), "{servers:?}");

    let host = look_up("seeds", ADDRESSES, servers).await;
    assert!(host.found.starts_with(&format!("{source}/A")), "{servers:?}: {}", host.found);
    assert_eq!(host.millis, millis, "{servers:?}");
}

#[tokio::test(start_paused = true)]
async fn the_first_name_with_records_wins() {
    check(&["seeds.y=found@10 *=nxdomain@10"], "0:seeds.y", 20).await;
    check(&["seeds.x=nodata *=found"], "0:seeds.y", 0).await;
    check(&["seeds=found@10 *=nxdomain@10"], "0:seeds", 40).await;
}

#[tokio::test(start_paused = true)]
async fn both_ip_versions_come_from_the_same_name() {
    for (rules, expected) in [
        ("seeds.x/A=found@100 seeds.y/AAAA=found", "0:seeds.x/A"),
        ("seeds.x/AAAA=found@100 seeds.x/A=nodata seeds.y/A=found", "0:seeds.x/AAAA"),
        ("seeds.x/AAAA=found@20 seeds.y/A=found", "0:seeds.x/AAAA"),
        ("seeds.x/A=found@5000 seeds.y=found", "0:seeds.x/A"),
        ("seeds.x/AAAA=found@1500 seeds.x/A=nodata@800 seeds.y=found", "0:seeds.x/AAAA"),
        ("seeds.x/A=found seeds.x/AAAA=found@100", "0:seeds.x/A 0:seeds.x/AAAA"),
        ("seeds.x/AAAA=found@2010 */AAAA=found@2000 *=nodata", "0:seeds.x/AAAA"),
        ("seeds.x/AAAA=found@200 seeds.y/AAAA=found@100 seeds.z=found *=nodata", "0:seeds.x/AAAA"),
        ("seeds.x/AAAA=silent seeds.y/AAAA=found@100 */AAAA=found@200 *=nodata", "0:seeds.y/AAAA"),
    ] {
        assert_eq!(look_up("seeds", ADDRESSES, &[rules]).await.found, expected, "{rules}");
    }
}

#[tokio::test(start_paused = true)]
async fn servfail_tries_the_next_server_and_then_the_next_suffix() {
    check(&["seeds.x=servfail seeds.y=found", "seeds.x=found"], "1:seeds.x", 0).await;
    check(&["seeds.x=servfail seeds.y=found", "*=servfail"], "0:seeds.y", 0).await;
    check(&["seeds.x=servfail seeds.y=found", "*=refused"], "0:seeds.y", 0).await;
    check(&["*=refused", "seeds.y=found"], "1:seeds.y", 0).await;
    check(&["seeds.x=servfail@3000 seeds.y=found"], "0:seeds.y", 6000).await;
    check(&["seeds.x=servfail@4000 seeds.y=found"], "0:seeds.y", 7500).await;
    check(&["seeds.x=servfail@10<5 seeds.x=silent seeds.y=found"], "0:seeds.y", 7500).await;

    let outcome = look_up("seeds", SERVICES, &["seeds.x=servfail"]).await;
    assert_eq!(response_code(&outcome.error.unwrap()), Some(ResponseCode::ServFail));
}

#[tokio::test(start_paused = true)]
async fn a_denial_is_not_repeated_to_the_next_server() {
    let outcome = look_up("seeds", ADDRESSES, &["", "*=found"]).await;
    assert!(is_unknown(&outcome.error.unwrap()));
    assert!(
        outcome.log.asked.iter().all(|query| query.starts_with("0:")),
        "{:?}",
        outcome.log.asked
    );
}

#[tokio::test(start_paused = true)]
async fn no_further_name_or_server_is_asked_while_records_wait() {
    let outcome = look_up("seeds", ADDRESSES, &["seeds.x/AAAA=silent seeds.y=found", ""]).await;
    let expected = ["0:seeds.x/A", "0:seeds.x/AAAA", "0:seeds.y/A", "0:seeds.y/AAAA"];
    assert_eq!(outcome.log.asked, expected);
}

#[tokio::test(start_paused = true)]
async fn a_timeout_or_refusal_skips_to_the_name_as_given() {
    const SILENT: &str = "seeds.x=silent *=found";
    check(&[SILENT], "0:seeds", 7500).await;
    check(&[SILENT, "*=silent"], "0:seeds", 7500).await;
    check(&[SILENT, SILENT], "0:seeds", 7500).await;
    check(&["seeds.x=refused *=found"], "0:seeds", 0).await;

    let outcome = look_up("seeds", ADDRESSES, &["seeds.x/A=silent seeds.y=found"]).await;
    assert!(matches!(outcome.error, Some(NetError::Timeout)), "{}", outcome.found);
}

#[tokio::test(start_paused = true)]
async fn a_failure_of_the_name_as_given_does_not_skip_the_suffixes() {
    for rules in ["a.b=silent *=found", "a.b=refused *=found"] {
        assert_eq!(look_up("a.b", SERVICES, &[rules]).await.found, "0:a.b.x/SRV");
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_aaaa_query_only_delays_a_later_suffix() {
    for (rules, found, millis) in [
        ("*/AAAA=silent seeds=found", "0:seeds/A", 50),
        ("*/AAAA=silent seeds.x=nodata seeds.y=found", "0:seeds.y/A", 500),
        ("*/AAAA=silent seeds=found *=nodata", "0:seeds/A", 500),
        ("*/AAAA=silent seeds=found@400 *=nodata@400", "0:seeds/A", 3200),
        ("seeds.x/AAAA=silent seeds.y=found", "0:seeds.y/A 0:seeds.y/AAAA", 50),
        ("seeds.x/AAAA=silent seeds.y/AAAA=found@100 *=nodata", "0:seeds.y/AAAA", 600),
        ("seeds.x/AAAA=found@2000", "0:seeds.x/AAAA", 2000),
        (
            "seeds.x/AAAA=silent seeds.y/AAAA=found@100 seeds.z=found *=nodata",
            "0:seeds.y/AAAA",
            500,
        ),
        (
            "seeds.y/AAAA=found@200 seeds.y=nodata seeds.z=found */AAAA=silent",
            "0:seeds.y/AAAA",
            200,
        ),
        ("seeds.x/AAAA=found@100 seeds.y=silent", "0:seeds.x/AAAA", 100),
    ] {
        let outcome = look_up("seeds", ADDRESSES, &[rules]).await;
        assert_eq!((outcome.found.as_str(), outcome.millis), (found, millis), "{rules}");
    }
}

/// Returns how many addresses a lookup of these hosts yields, and when it ends.
async fn addresses(hosts: &[String], servers: &[&str]) -> (usize, u128) {
    let (search, _) = search_with("x y z", servers);
    let target = |host: &String| Target { host: host.clone(), port: 1, weight: 0 };
    let targets: Vec<_> = hosts.iter().map(target).collect();
    let started = Instant::now();
    let mut answers = Answers::default();
    answers.query(&search, &targets.iter().collect::<Vec<_>>()).await;
    (answers.found.len(), started.elapsed().as_millis())
}

#[tokio::test(start_paused = true)]
async fn a_lookup_waits_only_once_for_silent_aaaa_queries() {
    for rules in [
        "*/AAAA=silent *=address",
        "*/AAAA=silent seeds=address",
        "*/AAAA=silent seeds=address *=nodata",
    ] {
        assert_eq!(addresses(&["seeds".to_owned()], &[rules]).await, (1, 500), "{rules}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_address_is_not_held_back_until_the_lookup_times_out() {
    let rules = "*/AAAA=silent seeds=address@2000 *=nodata@2000";
    assert_eq!(addresses(&["seeds".to_owned()], &[rules]).await, (1, 9000));
}

#[tokio::test(start_paused = true)]
async fn a_large_service_uses_every_query_slot() {
    let hosts: Vec<_> = (0..300).map(|n| format!("node{n}.")).collect();
    assert_eq!(addresses(&hosts, &["*/AAAA=silent *=address"]).await, (MAX_QUERIES, 500));
    assert_eq!(addresses(&hosts, &["*=address@100"]).await, (600, 1000));
    assert_eq!(addresses(&hosts, &["*/A=address@100"]).await, (300, 500));

    // Stale targets don't block the others either.
    let stale = &hosts[..MAX_QUERIES];
    assert_eq!(addresses(stale, &["*/AAAA=silent node63=address"]).await, (1, 500));
    assert_eq!(addresses(stale, &["node63/A=address */A=silent"]).await, (1, 500));
}

#[tokio::test]
async fn the_lookups_of_a_node_share_the_spares() {
    let lookup = Lookup::new(Dns::default());
    let servers = Servers::read(&["127.0.0.1:1".parse().unwrap()], Duration::MAX).unwrap();
    let [first, second] = [(); 2].map(|()| lookup.search(&servers).unwrap());

    let _spare = first.spares.try_acquire().unwrap();
    assert_eq!(second.spares.available_permits(), SPARES - 1);
}

#[tokio::test(start_paused = true)]
async fn the_next_server_gets_the_aaaa_queries_that_the_first_one_drops() {
    const DROPS: &str = "*/AAAA=silent *=nodata";
    for (servers, found, millis) in [
        (&[DROPS, "seeds.x=found"][..], "1:seeds.x/AAAA", 1000),
        (&[DROPS, "seeds=found"], "1:seeds/AAAA", 1000),
        (&[DROPS, "seeds.y=found@100 seeds.z=found"], "1:seeds.y/AAAA", 1100),
        (&[DROPS, DROPS, "seeds.y=found"], "2:seeds.y/AAAA", 1334),
        (&["seeds.x/AAAA=nodata@100 */AAAA=silent", "*=found"], "1:seeds.y/AAAA", 1000),
        (&["*/AAAA=silent seeds.y=nodata@1300", "seeds.x=found"], "1:seeds.x/AAAA", 1300),
        // The first server denies this query before the A queries have ended.
        (&["seeds.x/AAAA=nodata@1200 *=nodata@400", "*/AAAA=found"], "", 1600),
    ] {
        let outcome = look_up("seeds", ADDRESSES, servers).await;
        assert_eq!((outcome.found.as_str(), outcome.millis), (found, millis), "{servers:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_next_servers_aaaa_records_wait_while_an_a_query_may_succeed() {
    let first = "*/AAAA=silent seeds.z=found@600 *=nodata@600";
    let outcome = look_up("seeds", ADDRESSES, &[first, "*=found"]).await;
    assert!(outcome.found.starts_with("0:seeds.z/A"), "{}", outcome.found);

    let outcome = look_up("seeds", ADDRESSES, &["*=silent", "*=found@10"]).await;
    assert_eq!(outcome.found, "1:seeds.x/A 1:seeds.x/AAAA");
}

#[tokio::test(start_paused = true)]
async fn the_other_ip_version_only_comes_from_the_next_server_after_a_failure() {
    for (servers, found) in [
        (&["*/AAAA=silent seeds.y=found@1100", "seeds.y=found@300"][..], "0:seeds.y/A"),
        (&["*/AAAA=silent seeds.y=found@700", "seeds.y=found"], "0:seeds.y/A"),
        (&["seeds.x/AAAA=found@1200 *=silent", "*=found@100"], "1:seeds.x/A 1:seeds.x/AAAA"),
        (&["*/AAAA=found@1500 *=found@1100", ""], "0:seeds.x/A 0:seeds.x/AAAA"),
        (&["*/AAAA=silent *=silent<4500 *=found", "*=silent<4500 */AAAA=found"], "0:seeds.x/A"),
        (&["*/AAAA=nodata@10 *=found", "*=found"], "0:seeds.x/A"),
        (&["*/AAAA=servfail@10 *=found", "*=found"], "0:seeds.x/A 1:seeds.x/AAAA"),
        (&["*/AAAA=servfail@10 *=found"], "0:seeds.x/A"),
    ] {
        assert_eq!(look_up("seeds", ADDRESSES, servers).await.found, found, "{servers:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_aaaa_query_is_reported_instead_of_the_denials() {
    for rules in [
        "seeds.x/AAAA=servfail seeds.x=nodata@100",
        "seeds.x/AAAA=servfail@10 seeds.y=nodata@100",
        "seeds.x/AAAA=servfail@100",
    ] {
        let error = look_up("seeds", ADDRESSES, &[rules]).await.error.unwrap();
        assert_eq!(response_code(&error), Some(ResponseCode::ServFail), "{rules}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_dead_server_delays_a_lookup_only_once() {
    check(&["*=silent", "seeds=found"], "1:seeds", 1000).await;
    check(&["*=silent", "*=silent", "seeds=found"], "2:seeds", 1334).await;
    check(&["seeds=found *=servfail", "*=silent"], "0:seeds", 1000).await;

    // The first server is slow enough for the dead one to be asked.
    check(&["seeds.z=found *=servfail@400", "*=silent"], "0:seeds.z", 2400).await;
    check(&["seeds.x=nxdomain@1100 seeds=found *=servfail", "*=silent"], "0:seeds", 2000).await;
    let slow_twice = "seeds.x=nxdomain@1100 seeds.y=nxdomain@1100 seeds.z=servfail seeds=found";
    check(&[slow_twice, "*=silent"], "0:seeds", 2200).await;
}

#[tokio::test(start_paused = true)]
async fn a_server_is_skipped_although_it_responds_to_other_queries() {
    const HICCUP: &str = "seeds.x=nxdomain@1100 seeds.y=servfail seeds.z=found@30";
    check(&[HICCUP, "seeds.y=silent"], "0:seeds.z", 2000).await;
    check(&[HICCUP, "seeds.y=nxdomain@1500 seeds.z=found"], "0:seeds.z", 2000).await;
    check(&["seeds.z=found *=servfail@400", "*/AAAA=nodata *=silent"], "0:seeds.z", 2400).await;
}

#[tokio::test(start_paused = true)]
async fn many_failing_servers_are_reported_in_time_without_extra_queries() {
    let outcome = look_up("seeds", SERVICES, &["*=servfail@400"; 6]).await;
    assert_eq!(response_code(&outcome.error.unwrap()), Some(ResponseCode::ServFail));
    assert!(outcome.millis < 10_000, "{}", outcome.millis);
    assert_eq!(outcome.log.asked.len(), 6 * 4 * ATTEMPTS);
}

#[tokio::test(start_paused = true)]
async fn a_name_that_is_silent_on_one_server_does_not_hide_the_next_server() {
    check(&["*=servfail", "seeds.x=silent seeds.y=found", "seeds.y=found"], "1:seeds.y", 667).await;
}

#[tokio::test(start_paused = true)]
async fn a_dead_server_is_not_awaited_for_the_other_ip_version() {
    let servers = ["*=silent", "seeds.y/A=address@10 *=nodata@10"];
    assert_eq!(addresses(&["seeds".to_owned()], &servers).await, (1, 1020));
}

#[tokio::test(start_paused = true)]
async fn a_long_list_of_silent_aaaa_queries_only_uses_the_spares() {
    let suffixes: Vec<_> = (0..100).map(|n| format!("s{n}")).collect();
    let (search, log) = search_with(&suffixes.join(" "), &["seeds=found */AAAA=silent"]);
    let results = search.records(&parse("seeds"), ADDRESSES);
    let found: Vec<_> = results.map(|records| records.unwrap()[0].to_string()).collect().await;
    assert_eq!(found, ["0:seeds/A", "0:seeds/AAAA"]);
    assert_eq!(log.lock().unwrap().most_at_once, 2 + SPARES / 2);

    // Once the query without a spare ends, the next one takes its place.
    let rules = "seeds.s0/AAAA=nodata@100 seeds/AAAA=found */AAAA=silent";
    let (search, _) = search_with(&suffixes[..=SPARES / 2].join(" "), &[rules]);
    let started = Instant::now();
    assert!(search.records(&parse("seeds"), ADDRESSES).next().await.unwrap().is_ok());
    assert_eq!(started.elapsed().as_millis(), 150);
}

#[tokio::test(start_paused = true)]
async fn a_server_that_fails_slowly_is_skipped_too() {
    const HICCUP: &str = "seeds.x=nxdomain@1100 seeds.y=servfail seeds.z=found@30";
    check(&[HICCUP, "seeds.y=servfail@500 seeds.z=found"], "0:seeds.z", 2000).await;
    check(&["seeds=found *=servfail@400", "seeds=nxdomain *=servfail@900"], "0:seeds", 3600).await;
}

#[tokio::test(start_paused = true)]
async fn a_slow_denial_counts_like_a_quick_one() {
    let outcome = look_up("seeds.", SERVICES, &["*=nxdomain@1100", "*=found@300"]).await;
    assert_eq!((outcome.found.as_str(), outcome.millis), ("", 1100));

    let outcome = look_up("seeds.", SERVICES, &["*=nxdomain@1100", "*=refused"]).await;
    assert!(is_unknown(&outcome.error.unwrap()));

    check(&["seeds.x=nxdomain@1100 seeds.z=found@400", "*=found@300"], "0:seeds.z", 1500).await;
}

#[tokio::test(start_paused = true)]
async fn a_server_that_responds_is_not_overtaken() {
    check(&["seeds.z=found@800 *=nxdomain@800", "*=found"], "0:seeds.z", 2400).await;
    check(&["seeds=found@200 *=nxdomain@900", "seeds=found"], "0:seeds", 2900).await;

    // The first server is only skipped until its overdue query ends.
    let recovers = "seeds.x=nxdomain@1100 seeds.y=found@100";
    check(&[recovers, "seeds.x=nxdomain@300 seeds.y=found"], "0:seeds.y", 1200).await;

    for (second, millis) in
        [("seeds.x=servfail@400 seeds.z=found", 2000), ("seeds.x=servfail@100 seeds.z=found", 1300)]
    {
        check(&["seeds.x=servfail@400 seeds.y=found", second], "0:seeds.y", millis).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_is_no_longer_skipped_after_an_outage() {
    // The name as given is still overdue on both servers when the first one returns.
    let first = "*=silent<4900 seeds.y=found@400 *=nxdomain@400";
    check(&[first, "*=silent<4900 *=found"], "0:seeds.y", 5800).await;
}

#[tokio::test(start_paused = true)]
async fn a_slow_server_cannot_use_up_the_timeout_on_a_long_list() {
    const SLOW: &str = "seeds.s19=found@600 *=nxdomain@600";
    let suffixes: Vec<_> = (0..20).map(|n| format!("s{n}")).collect();
    for (servers, millis) in [
        (&[SLOW, "seeds.s19=found"][..], 6200),
        (&[SLOW, "*=silent", "seeds.s19=found"], 9000),
        (&["seeds.s19=found@850 *=nxdomain@850", "seeds.s19=found@100 *=nxdomain@100"], 7250),
    ] {
        let (search, _) = search_with(&suffixes.join(" "), servers);
        let started = Instant::now();
        assert!(search.records(&parse("seeds"), SERVICES).next().await.unwrap().is_ok());
        assert_eq!(started.elapsed().as_millis(), millis, "{servers:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_server_keeps_its_precedence_after_half_the_timeout() {
    let servers = ["seeds=found@200 *=nxdomain@900", "seeds=found *=nxdomain@900"];
    let (search, _) = search_with("a b c d e f", &servers);
    let records = search.records(&parse("seeds"), SERVICES).next().await.unwrap().unwrap();
    assert_eq!(records[0].to_string(), "0:seeds/SRV");
}

#[tokio::test(start_paused = true)]
async fn near_the_timeout_a_slow_server_is_no_longer_awaited() {
    let suffixes: Vec<_> = (0..100).map(|n| format!("s{n}")).collect();
    let (search, _) = search_with(&suffixes.join(" "), &["*=nxdomain@700", "seeds.s99=found"]);
    let started = Instant::now();
    let records = search.records(&parse("seeds"), SERVICES).next().await.unwrap().unwrap();
    assert_eq!(records[0].to_string(), "1:seeds.s99/SRV");
    assert_eq!(started.elapsed().as_millis(), 9000);
}

#[tokio::test(start_paused = true)]
async fn near_the_timeout_the_name_as_given_only_replaces_a_silent_suffix() {
    for (rules, found) in [
        ("seeds=found seeds.l=found@850 *=nxdomain@850", "0:seeds.l/SRV"),
        ("seeds=found seeds.f=silent *=nxdomain@850", "0:seeds/SRV"),
    ] {
        let (search, _) = search_with("a b c d e f g h i j k l", &[rules]);
        let mut results = search.records(&parse("seeds"), SERVICES);
        let records = timeout(Duration::from_secs(11), results.next()).await.unwrap().unwrap();
        assert_eq!(records.unwrap()[0].to_string(), found);
    }
}

#[tokio::test(start_paused = true)]
async fn the_wait_for_a_slot_does_not_cause_queries_to_the_next_server() {
    let (search, log) = search_with("", &["*=address@900", ""]);
    let lookups = (0..300).map(|n| search.records(&parse(&format!("node{n}.")), ADDRESSES));
    assert!(stream::select_all(lookups).all(|result| ready(result.is_ok())).await);
    assert!(log.lock().unwrap().asked.iter().all(|query| query.starts_with("0:")));
}

#[tokio::test(start_paused = true)]
async fn a_query_for_a_later_name_does_not_block_an_earlier_one() {
    let servers = ["seeds.x=refused seeds.y=found seeds=silent", "*=nxdomain@1100"];
    let (search, _) = search_with("x y z", &servers);
    let _spares = search.spares.try_acquire_many(SPARES.try_into().unwrap()).unwrap();
    let started = Instant::now();
    assert!(search.records(&parse("seeds"), SERVICES).next().await.unwrap().is_ok());
    assert_eq!(started.elapsed().as_millis(), 1100);

    // The later query is cancelled, so the server still only has one.
    let servers = ["seeds.x=refused *=silent", "seeds.x=nxdomain@1100 *=silent"];
    let (search, log) = search_with("x y z", &servers);
    let _spares = search.spares.try_acquire_many(SPARES.try_into().unwrap()).unwrap();
    assert!(search.records(&parse("seeds"), SERVICES).next().await.unwrap().is_err());
    assert_eq!(log.lock().unwrap().most_at_once, 2);
}

#[tokio::test(start_paused = true)]
async fn a_fallback_server_cannot_hide_a_name_from_a_slow_one() {
    check(&["seeds.y=found@1500 *=nxdomain@1500", ""], "0:seeds.y", 2500).await;
    check(&["seeds.x=silent seeds.y=found", ""], "0:seeds.y", 7500).await;
}

#[tokio::test(start_paused = true)]
async fn a_server_gets_three_attempts() {
    check(&["*=silent<1000 *=found"], "0:seeds.x", 2500).await;
    check(&["*=silent<1000 *=found", ""], "0:seeds.x", 2500).await;
    check(&["*=silent<4900 *=found"], "0:seeds.x", 5000).await;
    check(&["*=servfail@10<20 *=found"], "0:seeds.x", 20).await;

    let outcome = look_up("seeds.", SERVICES, &["*=servfail"]).await;
    assert_eq!(outcome.log.asked.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn an_outage_of_half_the_timeout_fails_no_lookup() {
    const RETURNING: &str = "*=silent<4900 seeds.x=found";
    for servers in [
        &[RETURNING][..],
        &[RETURNING, ""],
        &[RETURNING, "", ""],
        &[RETURNING, "*=silent", "*=silent"],
        &["*=silent", RETURNING],
        &["*=refused", RETURNING, ""],
        &["*=servfail", RETURNING],
    ] {
        for name in ["seeds", "seeds.x."] {
            let outcome = look_up(name, SERVICES, servers).await;
            assert!(outcome.found.ends_with(":seeds.x/SRV"), "{name} with {servers:?}");
            assert!(outcome.millis <= 6000, "{name} with {servers:?}");
        }
    }

    let outcome = look_up("seeds.", SERVICES, &["*=silent", ""]).await;
    assert!(matches!(outcome.error, Some(NetError::Timeout)));
    assert_eq!(outcome.millis, 7500);
}

#[tokio::test(start_paused = true)]
async fn many_seeds_share_the_spares_for_their_retries() {
    for (rules, millis) in [
        ("*=silent<2000 seeds.x=found@10", 2530),
        ("*=silent<4900 seeds.x=found@10", 5010),
        // An attempt isn't cancelled to make room for the next one.
        ("seeds.x=found@3000 *=silent", 3000),
    ] {
        let (search, log) = search_with("x y z", &[rules]);
        let started = Instant::now();
        let lookups = (0..30).map(|_| search.records(&parse("seeds"), SERVICES));
        assert!(stream::select_all(lookups).all(|result| ready(result.is_ok())).await, "{rules}");

        assert_eq!(started.elapsed().as_millis(), millis, "{rules}");
        assert_eq!(log.lock().unwrap().most_at_once, 30 + SPARES, "{rules}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_aaaa_query_does_not_let_the_next_server_overrule_the_a_response() {
    for (first, second, found) in [
        ("*/A=nodata */AAAA=found@1500", "*/A=found", "0:seeds/AAAA"),
        ("*/AAAA=silent", "*/A=found", ""),
        ("*/A=nodata */AAAA=silent", "*=found", "1:seeds/AAAA"),
    ] {
        let outcome = look_up("seeds.", ADDRESSES, &[first, second]).await;
        assert_eq!(outcome.found, found, "{first}");
    }
}
