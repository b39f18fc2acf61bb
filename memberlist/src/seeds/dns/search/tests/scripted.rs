//! Name servers that follow a script, in virtual time.

use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use hickory_resolver::config::ResolverConfig;
use hickory_resolver::net::{DnsError, NetError};
use hickory_resolver::proto::op::ResponseCode;
use hickory_resolver::proto::rr::rdata::TXT;
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use crate::seeds::dns::search::{SPARES, Search};
use crate::seeds::dns::search_list::SearchList;
use crate::seeds::dns::servers::{NameServer, Response};

const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Log {
    /// The server, name and type of each attempt, as in `0:seeds.x/A`.
    pub(super) asked: Vec<String>,
    pub(super) most_at_once: usize,
    /// Each pending attempt holds a clone.
    pending: Arc<()>,
}

/// A server that follows rules such as `seeds.x/A=found@200`: the name and optionally the record
/// type, the response, and optionally its delay in milliseconds. The first match applies, `*`
/// matches any name, and names without a rule don't exist. A rule that ends in `<900` only applies
/// during the first 900 ms.
struct Scripted {
    number: usize,
    started: Instant,
    rules: String,
    log: Arc<Mutex<Log>>,
}

impl Scripted {
    fn rule(&self, name: &str, kind: RecordType) -> (&str, Duration) {
        let keys = [&format!("{name}/{kind}"), &format!("*/{kind}"), name, "*"];
        let current = self.rules.split_whitespace().filter_map(|rule| match rule.split_once('<') {
            Some((_, end)) if self.started.elapsed().as_millis() >= end.parse().unwrap() => None,
            Some((rule, _)) => Some(rule),
            None => Some(rule),
        });
        let mut rules = current.filter_map(|rule| rule.split_once('='));
        let response = rules.find(|(key, _)| keys.contains(key)).map_or("nxdomain", |rule| rule.1);
        match response.split_once('@').unwrap_or((response, "0")) {
            ("silent", _) => ("silent", TIMEOUT / 2),
            (response, delay) => (response, Duration::from_millis(delay.parse().unwrap())),
        }
    }
}

impl NameServer for Scripted {
    fn query(&self, name: Name, kind: RecordType, _: usize) -> Response<'_> {
        assert!(name.is_fqdn());
        let name = name.to_utf8().trim_end_matches('.').to_owned();
        let (response, delay) = self.rule(&name, kind);

        let label = format!("{}:{name}/{kind}", self.number);
        let mut log = self.log.lock().unwrap();
        log.asked.push(label.clone());
        let pending = Arc::clone(&log.pending);
        log.most_at_once = log.most_at_once.max(Arc::strong_count(&pending) - 1);

        Box::pin(async move {
            let _pending = pending;
            sleep(delay).await;
            let code = match response {
                "found" => {
                    let text = TXT::try_new([label.into_bytes()].into_iter()).unwrap();
                    return Ok(vec![RData::TXT(text)]);
                }
                "address" => return Ok(vec![RData::A(Ipv4Addr::LOCALHOST.into())]),
                "silent" => return Err(NetError::Timeout),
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

pub(super) struct Report {
    /// The server, name and type of each result, as in `0:seeds.x/A`.
    pub(super) found: String,
    pub(super) error: Option<NetError>,
    /// The time until the first result.
    pub(super) millis: u128,
    pub(super) log: Log,
}

pub(super) fn parse(name: &str) -> Name {
    Name::from_str_relaxed(name).unwrap()
}

/// Returns a search with these suffixes and the default timeout, and the log of its queries.
pub(super) fn search_with(suffixes: &str, servers: &[&str]) -> (Search, Arc<Mutex<Log>>) {
    let suffixes = suffixes.split_whitespace().map(parse).collect();
    let list = SearchList::new(&ResolverConfig::from_parts(None, suffixes, Vec::new()), 1);
    let log = Arc::<Mutex<Log>>::default();
    let scripted = |(number, &rules): (usize, &&str)| -> Box<dyn NameServer> {
        let rules = rules.to_owned();
        Box::new(Scripted { number, started: Instant::now(), rules, log: Arc::clone(&log) })
    };
    let servers = servers.iter().enumerate().map(scripted).collect();
    (Search::new(servers, list, TIMEOUT, Arc::new(Semaphore::new(SPARES))), log)
}

/// Looks up a name with `search x y z`.
pub(super) async fn look_up(name: &str, kinds: &'static [RecordType], servers: &[&str]) -> Report {
    let (search, log) = search_with("x y z", servers);
    let started = Instant::now();
    let mut results = search.records(&parse(name), kinds);
    let first = results.next().await.unwrap();
    let millis = started.elapsed().as_millis();

    let error = first.clone().err();
    let all = [first].into_iter().chain(results.collect::<Vec<_>>().await);
    let found: Vec<_> = all.flatten().flatten().map(|record| record.to_string()).collect();
    let log = std::mem::take(&mut *log.lock().unwrap());
    Report { found: found.join(" "), error, millis, log }
}
