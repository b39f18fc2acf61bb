use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};

use hickory_resolver::config::ResolverConfig;
use hickory_resolver::net::DnsError;
use hickory_resolver::proto::rr::rdata::TXT;
use tokio::time::sleep;

use super::*;
use crate::seeds::dns::Answers;
use crate::seeds::dns::servers::{ATTEMPTS, Response, is_unknown};
use crate::seeds::target::Target;

const SERVICES: Wanted = Wanted::Only(RecordType::SRV);

/// A server that follows rules such as `seeds.x/A=found@200`: the name and optionally the record
/// type, the response, and optionally its delay in milliseconds. The first match applies, `*`
/// matches any name, and names without a rule don't exist. A rule that ends in `<900` only applies
/// during the first 900 ms.
struct Scripted {
    number: usize,
    started: Instant,
    rules: &'static str,
    asked: Arc<Mutex<Vec<String>>>,
}

impl NameServer for Scripted {
    fn query(&self, name: Name, kind: RecordType, _: usize) -> Response<'_> {
        assert!(name.is_fqdn());
        let name = name.to_utf8().trim_end_matches('.').to_owned();
        let keys = [format!("{name}/{kind}"), format!("*/{kind}"), name.clone(), "*".to_owned()];
        let current = self.rules.split_whitespace().filter_map(|rule| match rule.split_once('<') {
            Some((_, end)) if self.started.elapsed().as_millis() >= end.parse().unwrap() => None,
            Some((rule, _)) => Some(rule),
            None => Some(rule),
        });
        let mut rules = current.filter_map(|rule| rule.split_once('='));
        let rule = rules.find(|(key, _)| keys.iter().any(|it| it == key));
        let response = rule.map_or("nxdomain", |(_, response)| response);
        let (response, delay) = response.split_once('@').unwrap_or((response, "0"));

        let label = format!("{}:{name}/{kind}", self.number);
        self.asked.lock().unwrap().push(label.clone());
        Box::pin(async move {
            sleep(Duration::from_millis(delay.parse().unwrap())).await;
            let code = match response {
                "found" => {
                    return Ok(vec![RData::TXT(
                        TXT::try_new([label.into_bytes()].into_iter()).unwrap(),
                    )]);
                }
                "address" => return Ok(vec![RData::A(Ipv4Addr::LOCALHOST.into())]),
                "silent" => return std::future::pending().await,
                "timeout" => return Err(NetError::Timeout),
                "nxdomain" => ResponseCode::NXDomain,
                "nodata" => ResponseCode::NoError,
                "servfail" => ResponseCode::ServFail,
                "refused" => ResponseCode::Refused,
                other => panic!("unknown response {other}"),
            };
            Err(NetError::Dns(DnsError::ResponseCode(code)))
        })
    }
}

struct Outcome {
    /// The server, name and type of each result, as in `0:seeds.x/A`.
    found: String,
    error: Option<NetError>,
    /// The time until the first result.
    millis: u128,
    asked: Vec<String>,
}

fn parse(name: &str) -> Name {
    Name::from_str_relaxed(name).unwrap()
}

/// Returns a search with `search x y z` and the default timeout, and the log of its queries.
fn scripted_search(servers: &[&'static str]) -> (Search, Arc<Mutex<Vec<String>>>) {
    let config = ResolverConfig::from_parts(None, ["x", "y", "z"].map(parse).into(), Vec::new());
    let asked = Arc::new(Mutex::new(Vec::new()));
    let scripted = |(number, &rules)| -> Box<dyn NameServer> {
        Box::new(Scripted { number, started: Instant::now(), rules, asked: Arc::clone(&asked) })
    };
    let servers = servers.iter().enumerate().map(scripted).collect();
    (Search::new(servers, SearchList::new(&config, 1), Duration::from_secs(10)), asked)
}

async fn look_up(name: &str, wanted: Wanted, servers: &[&'static str]) -> Outcome {
    let (search, asked) = scripted_search(servers);
    let started = Instant::now();
    let mut results = search.records(&parse(name), wanted);
    let first = results.next().await.unwrap();
    let millis = started.elapsed().as_millis();
    let error = first.clone().err();
    let all = [first].into_iter().chain(results.collect::<Vec<_>>().await);
    let found: Vec<_> = all.flatten().flatten().map(|record| record.to_string()).collect();
    let asked = asked.lock().unwrap().clone();
    Outcome { found: found.join(" "), error, millis, asked }
}

/// Checks what `seeds` resolves to and when, for both addresses and services.
async fn check(servers: &[&'static str], source: &str, millis: u128) {
    let service = look_up("seeds", SERVICES, servers).await;
    assert_eq!((service.found, service.millis), (format!("{source}/SRV"), millis), "{servers:?}");

    let host = look_up("seeds", Wanted::Addresses, servers).await;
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
        assert_eq!(look_up("seeds", Wanted::Addresses, &[rules]).await.found, expected, "{rules}");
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
    check(&["seeds.x=servfail@10<5 seeds.x=timeout@5000 seeds.y=found"], "0:seeds.y", 7500).await;

    let outcome = look_up("seeds", SERVICES, &["seeds.x=servfail"]).await;
    assert_eq!(response_code(&outcome.error.unwrap()), Some(ResponseCode::ServFail));
}

#[tokio::test(start_paused = true)]
async fn a_denial_is_not_repeated_to_the_next_server() {
    let outcome = look_up("seeds", Wanted::Addresses, &["", "*=found"]).await;
    assert!(is_unknown(&outcome.error.unwrap()));
    assert!(outcome.asked.iter().all(|query| query.starts_with("0:")), "{:?}", outcome.asked);
}

#[tokio::test(start_paused = true)]
async fn a_timeout_or_refusal_skips_to_the_name_as_given() {
    const SILENT: &str = "seeds.x=silent *=found";
    check(&[SILENT], "0:seeds", 7500).await;
    check(&[SILENT, "*=silent"], "0:seeds", 8500).await;
    check(&[SILENT, SILENT], "0:seeds", 8500).await;
    check(&["seeds.x=refused *=found"], "0:seeds", 0).await;

    let outcome = look_up("seeds", Wanted::Addresses, &["seeds.x/A=silent seeds.y=found"]).await;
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
        ("*/AAAA=silent seeds=found", "0:seeds/A", 500),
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
        let outcome = look_up("seeds", Wanted::Addresses, &[rules]).await;
        assert_eq!((outcome.found.as_str(), outcome.millis), (found, millis), "{rules}");
    }
}

/// Returns how many addresses a lookup of these hosts yields, and when it ends.
async fn addresses(hosts: &[String], rules: &'static str) -> (usize, u128) {
    let (search, _) = scripted_search(&[rules]);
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
        assert_eq!(addresses(&["seeds".to_owned()], rules).await, (1, 500), "{rules}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_address_is_not_held_back_until_the_lookup_times_out() {
    let rules = "*/AAAA=silent seeds=address@2000 *=nodata@2000";
    assert_eq!(addresses(&["seeds".to_owned()], rules).await, (1, 9000));
}

#[tokio::test(start_paused = true)]
async fn a_large_service_uses_every_query_slot() {
    let hosts: Vec<_> = (0..300).map(|n| format!("node{n}.")).collect();
    // One slot stays unused, because a target needs two to start.
    assert_eq!(addresses(&hosts, "*/AAAA=silent *=address").await, (MAX_QUERIES - 1, 500));
    assert_eq!(addresses(&hosts, "*=address@100").await, (600, 1000));
    assert_eq!(addresses(&hosts, "*/A=address@100").await, (300, 500));

    // Stale targets don't block the others either.
    let stale = &hosts[..MAX_QUERIES - 1];
    assert_eq!(addresses(stale, "*/AAAA=silent node62=address").await, (1, 500));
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
        let outcome = look_up("seeds", Wanted::Addresses, servers).await;
        assert_eq!((outcome.found.as_str(), outcome.millis), (found, millis), "{servers:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_next_server_gets_no_aaaa_query_while_an_a_query_may_succeed() {
    let first = "*/AAAA=silent seeds.z=found@600 *=nodata@600";
    let outcome = look_up("seeds", Wanted::Addresses, &[first, "*=found"]).await;
    assert!(outcome.found.starts_with("0:seeds.z/A"), "{}", outcome.found);

    let outcome = look_up("seeds", Wanted::Addresses, &["*=silent", "*=found@10"]).await;
    assert_eq!(outcome.found, "1:seeds.x/A 1:seeds.x/AAAA");
}

#[tokio::test(start_paused = true)]
async fn a_backup_cannot_replace_an_address_during_the_grace_period() {
    let servers = ["*/AAAA=silent seeds.y=found@1100", "seeds.y=found@300"];
    let outcome = look_up("seeds", Wanted::Addresses, &servers).await;
    assert_eq!(outcome.found, "0:seeds.y/A");
}

#[tokio::test(start_paused = true)]
async fn a_failed_aaaa_query_is_reported_instead_of_the_denials() {
    for rules in [
        "seeds.x/AAAA=servfail seeds.x=nodata@100",
        "seeds.x/AAAA=servfail@10 seeds.y=nodata@100",
        "seeds.x/AAAA=servfail@100",
    ] {
        let error = look_up("seeds", Wanted::Addresses, &[rules]).await.error.unwrap();
        assert_eq!(response_code(&error), Some(ResponseCode::ServFail), "{rules}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_dead_server_delays_a_lookup_only_once() {
    check(&["*=silent", "seeds=found"], "1:seeds", 1000).await;
    check(&["*=silent", "*=silent", "seeds=found"], "2:seeds", 1334).await;
    check(&["seeds=found *=servfail", "*=silent"], "0:seeds", 1000).await;

    // The first server is slow enough to cause a backup search on the dead one.
    check(&["seeds.z=found *=servfail@400", "*=silent"], "0:seeds.z", 4600).await;
    check(&["seeds.x=nxdomain@1100 seeds=found *=servfail", "*=silent"], "0:seeds", 2100).await;
    let slow_twice = "seeds.x=nxdomain@1100 seeds.y=nxdomain@1100 seeds.z=servfail seeds=found";
    check(&[slow_twice, "*=silent"], "0:seeds", 3200).await;
}

#[tokio::test(start_paused = true)]
async fn a_server_is_skipped_although_it_responds_to_other_queries() {
    const HICCUP: &str = "seeds.x=nxdomain@1100 seeds.y=servfail seeds.z=found@30";
    check(&[HICCUP, "seeds.y=silent"], "0:seeds.z", 2130).await;
    check(&[HICCUP, "seeds.y=nxdomain@1500 seeds.z=found"], "0:seeds.z", 2130).await;
    check(&["seeds.z=found *=servfail@400", "*/AAAA=nodata *=silent"], "0:seeds.z", 4600).await;
}

#[tokio::test(start_paused = true)]
async fn a_single_name_gets_only_one_backup_search() {
    let outcome = look_up("seeds.", SERVICES, &["*=servfail@400", "*=silent"]).await;
    let asked_first = outcome.asked.iter().filter(|query| query.starts_with("0:"));
    assert_eq!(asked_first.count(), ATTEMPTS);
}

#[tokio::test(start_paused = true)]
async fn a_server_that_fails_slowly_is_skipped_too() {
    const HICCUP: &str = "seeds.x=nxdomain@1100 seeds.y=servfail seeds.z=found@30";
    check(&[HICCUP, "seeds.y=servfail@500 seeds.z=found"], "0:seeds.z", 2130).await;
    check(&["seeds=found *=servfail@400", "seeds=nxdomain *=servfail@900"], "0:seeds", 5800).await;
}

#[tokio::test(start_paused = true)]
async fn a_backup_search_can_succeed_after_the_original_has_failed() {
    let outcome = look_up("seeds.", SERVICES, &["*=nxdomain@1100", "*=found@300"]).await;
    assert_eq!((outcome.found.as_str(), outcome.millis), ("1:seeds/SRV", 1300));
}

#[tokio::test(start_paused = true)]
async fn a_fallback_server_cannot_hide_a_name_from_a_slow_one() {
    check(&["seeds.y=found@1500 *=nxdomain@1500", ""], "0:seeds.y", 3000).await;
    check(&["seeds.x=silent seeds.y=found", ""], "0:seeds.y", 7500).await;
}

#[tokio::test(start_paused = true)]
async fn a_server_gets_three_attempts() {
    check(&["*=silent<1000 *=found"], "0:seeds.x", 2500).await;
    check(&["*=silent<1000 *=found", ""], "0:seeds.x", 2500).await;
    check(&["*=silent<4900 *=found"], "0:seeds.x", 5000).await;
    check(&["*=servfail@10<20 *=found"], "0:seeds.x", 20).await;

    let outcome = look_up("seeds.", SERVICES, &["*=servfail"]).await;
    assert_eq!(outcome.asked.len(), 3);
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
async fn every_query_is_retried_but_only_a_few_keep_their_earlier_attempts() {
    // With the slow server, eight queries keep their first attempt, and eight more their second.
    for (rules, expected) in [("*=silent<4900 *=found", 30), ("*=found@3000", 16)] {
        let (search, _) = scripted_search(&[rules]);
        let lookups = (0..30).map(|_| search.records(&parse("seeds."), SERVICES));
        let results: Vec<_> = stream::select_all(lookups).collect().await;
        assert_eq!(results.iter().flatten().count(), expected, "{rules}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_aaaa_query_does_not_let_the_next_server_overrule_the_a_response() {
    for (first, second, found) in [
        ("*/A=nodata */AAAA=found@1500", "*/A=found", "0:seeds/AAAA"),
        ("*/AAAA=silent", "*/A=found", ""),
        ("*/A=nodata */AAAA=silent", "*=found", "1:seeds/AAAA"),
    ] {
        let outcome = look_up("seeds.", Wanted::Addresses, &[first, second]).await;
        assert_eq!(outcome.found, found, "{first}");
    }
}
