//! Name server clients, and DNS error classification.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::BoxFuture;
use hickory_resolver::TokioResolver;
use hickory_resolver::config::{NameServerConfig, ResolveHosts, ResolverConfig, ResolverOpts};
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::net::{DnsError, NetError};
use hickory_resolver::proto::op::ResponseCode;
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use hickory_resolver::system_conf::read_system_conf;

use super::search_list::SearchList;

/// Caps concurrent queries, because a name may have a thousand SRV records.
pub(super) const MAX_QUERIES: usize = 64;
/// The maximum number of attempts per query and server.
pub(super) const ATTEMPTS: usize = 3;
/// hickory panics if its deadline overflows.
const MAX_RESPONSE_TIME: Duration = Duration::from_secs(3600);
pub(super) const NO_RECORDS: &str = "the name does not exist, or has no records of this type";

pub(super) type Response<'a> = BoxFuture<'a, Result<Vec<RData>, NetError>>;

pub(super) trait NameServer: Send + Sync {
    /// Returns at least one record of this type for an absolute name. `attempt` is below
    /// [`ATTEMPTS`].
    fn query(&self, name: Name, kind: RecordType, attempt: usize) -> Response<'_>;
}

/// One resolver per attempt, because hickory doesn't send a query while an equal one is pending.
/// AAAA queries have their own, so that their losses don't delay the other retransmissions.
struct Client(Vec<[TokioResolver; 2]>);

impl NameServer for Client {
    fn query(&self, name: Name, kind: RecordType, attempt: usize) -> Response<'_> {
        Box::pin(async move {
            let resolver = &self.0[attempt][usize::from(kind == RecordType::AAAA)];
            let lookup = resolver.lookup(name, kind).await?;
            // The response also contains the aliases that led to the records.
            let records = lookup.answers().iter().filter(|record| record.record_type() == kind);
            let records: Vec<_> = records.map(|record| record.data.clone()).collect();
            if records.is_empty() {
                return Err(NetError::Dns(DnsError::ResponseCode(ResponseCode::NoError)));
            }
            Ok(records)
        })
    }
}

pub(super) struct Servers {
    config: ResolverConfig,
    options: ResolverOpts,
}

impl Servers {
    /// Uses the given servers, or those of the system if none are given.
    pub(super) fn read(given: &[SocketAddr], timeout: Duration) -> Result<Self, String> {
        let (config, mut options) = match given {
            [] => read_system_conf()
                .map_err(|error| format!("could not read the system's name servers: {error}"))?,
            given => {
                let servers = given.iter().copied().map(name_server).collect();
                (ResolverConfig::from_parts(None, Vec::new(), servers), ResolverOpts::default())
            }
        };
        options.cache_size = 0;
        options.max_active_requests = MAX_QUERIES;
        options.use_hosts_file = ResolveHosts::Never;
        options.try_tcp_on_error = true;
        options.edns0 = true;
        // hickory ignores a response after this time. With our default, it's glibc's 5 s.
        options.timeout = (timeout / 2).clamp(Duration::from_millis(1), MAX_RESPONSE_TIME);
        // The search retries by itself, so that a timeout can't hide an earlier SERVFAIL.
        options.attempts = 0;
        Ok(Self { config, options })
    }

    pub(super) fn search_list(&self) -> SearchList {
        SearchList::new(&self.config, self.options.ndots)
    }

    /// Returns a separate client for each server, because hickory would pick the order itself.
    pub(super) fn clients(&self) -> Result<Vec<Box<dyn NameServer>>, String> {
        let mut clients: Vec<Box<dyn NameServer>> = Vec::new();
        for server in self.config.name_servers() {
            let pair = |_| Ok([self.resolver(server)?, self.resolver(server)?]);
            let resolvers: Result<_, String> = (0..ATTEMPTS).map(pair).collect();
            clients.push(Box::new(Client(resolvers?)));
        }
        Ok(clients)
    }

    fn resolver(&self, server: &NameServerConfig) -> Result<TokioResolver, String> {
        let config = ResolverConfig::from_parts(None, Vec::new(), vec![server.clone()]);
        TokioResolver::builder_with_config(config, TokioRuntimeProvider::default())
            .with_options(self.options.clone())
            .build()
            .map_err(|error| format!("could not create the resolver: {error}"))
    }
}

fn name_server(addr: SocketAddr) -> NameServerConfig {
    let mut server = NameServerConfig::udp_and_tcp(addr.ip());
    for connection in &mut server.connections {
        connection.port = addr.port();
    }
    server
}

pub(super) fn response_code(error: &NetError) -> Option<ResponseCode> {
    match error {
        NetError::Dns(DnsError::NoRecordsFound(answer)) => Some(answer.response_code),
        NetError::Dns(DnsError::ResponseCode(code)) => Some(*code),
        _ => None,
    }
}

/// Returns whether the server says that the name has no such records.
pub(super) fn is_unknown(error: &NetError) -> bool {
    matches!(response_code(error), Some(ResponseCode::NoError | ResponseCode::NXDomain))
}

pub(super) fn describe(error: &NetError) -> String {
    match response_code(error) {
        Some(ResponseCode::NoError | ResponseCode::NXDomain) => NO_RECORDS.to_owned(),
        Some(code) => format!("the name server answered with an error: {code}"),
        None if matches!(error, NetError::Timeout) => "no name server answered in time".to_owned(),
        None => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use futures_util::future::join_all;
    use tokio::net::UdpSocket;

    use super::*;

    #[tokio::test]
    async fn a_retry_is_sent_while_an_attempt_without_a_time_limit_is_pending() {
        let silent = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let servers = Servers::read(&[silent.local_addr().unwrap()], Duration::MAX);
        let clients = servers.unwrap().clients().unwrap();
        let name = Name::from_str_relaxed("seed.example.").unwrap();
        let attempts = (0..ATTEMPTS).map(|n| clients[0].query(name.clone(), RecordType::A, n));

        // hickory's own retransmissions keep the query's ID.
        let receiving = async {
            let mut ids = BTreeSet::new();
            let mut datagram = [0; 512];
            while ids.len() < 2 {
                silent.recv(&mut datagram).await.unwrap();
                ids.insert([datagram[0], datagram[1]]);
            }
        };
        tokio::select! {
            () = receiving => {}
            _ = join_all(attempts) => panic!("the attempts shared one query"),
        }
    }
}
