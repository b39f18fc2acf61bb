//! Queries name servers in order, like the system resolver.
//!
//! A later server is often a public fallback that doesn't know internal names, so it is only
//! queried if the earlier ones fail or are slow. NXDOMAIN doesn't count as a failure.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use hickory_resolver::TokioResolver;
use hickory_resolver::config::{
    LookupIpStrategy, NameServerConfig, ResolveHosts, ResolverConfig, ResolverOpts,
};
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::net::{DnsError, NetError};
use hickory_resolver::proto::op::ResponseCode;
use hickory_resolver::system_conf::read_system_conf;
use tokio::time::timeout;

/// The maximum number of queries that run at the same time. A name may have a thousand SRV records.
pub(super) const MAX_QUERIES: usize = 64;
pub(super) const NO_RECORDS: &str = "the name does not exist, or has no records of this type";

/// Name servers and the options of queries.
pub(super) struct Servers {
    config: ResolverConfig,
    options: ResolverOpts,
    /// The time limit of a lookup.
    timeout: Duration,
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
        // With two attempts, the resolver sends up to three queries. They must fit into the time
        // limit of the lookup.
        options.timeout = (timeout / 4).max(Duration::from_millis(1));
        options.attempts = 2;
        Ok(Self { config, options, timeout })
    }

    pub(super) fn resolvers(&self, strategy: LookupIpStrategy) -> Result<Resolvers, String> {
        let build = |server: &NameServerConfig| {
            let domain = self.config.domain().cloned();
            let search = self.config.search().to_vec();
            let config = ResolverConfig::from_parts(domain, search, vec![server.clone()]);
            let mut builder =
                TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());
            *builder.options_mut() = self.options.clone();
            builder.options_mut().ip_strategy = strategy;
            builder.build().map_err(|error| format!("could not create the resolver: {error}"))
        };
        let each: Vec<_> =
            self.config.name_servers().iter().map(build).collect::<Result<_, _>>()?;
        // A dead server delays each lookup by this time: 1 s with two servers and the default time
        // limit.
        let max_silence = self.timeout / 5 / u32::try_from(each.len().max(2)).unwrap_or(2);
        Ok(Resolvers { each, max_silence })
    }
}

fn name_server(addr: SocketAddr) -> NameServerConfig {
    let mut server = NameServerConfig::udp_and_tcp(addr.ip());
    for connection in &mut server.connections {
        connection.port = addr.port();
    }
    server
}

/// One resolver for each name server.
pub(super) struct Resolvers {
    each: Vec<TokioResolver>,
    /// The time without an answer after which the next server gets the query too.
    max_silence: Duration,
}

impl Resolvers {
    /// Returns the first answer with records, or the most important error.
    pub(super) async fn query<'a, T, F>(
        &'a self,
        query: impl Fn(&'a TokioResolver) -> F,
    ) -> Result<T, NetError>
    where
        F: Future<Output = Result<T, NetError>>,
    {
        let mut waiting = self.each.iter();
        let mut running = FuturesUnordered::new();
        let mut failure = None;
        let mut denial = None;
        loop {
            // After a denial, only a slower server that comes earlier in the order can still know
            // the name.
            if denial.is_none() {
                running.extend(waiting.next().map(&query));
            }
            match timeout(self.max_silence, running.next()).await {
                Ok(Some(Ok(records))) => return Ok(records),
                Ok(Some(Err(error))) if is_unknown(&error) => denial = Some(error),
                Ok(Some(Err(error))) => failure = failure.or(Some(error)),
                Ok(None) => return Err(failure.or(denial).unwrap_or(NetError::NoConnections)),
                Err(_) => {}
            }
        }
    }
}

/// Returns the response code if a name server has answered without records.
fn response_code(error: &NetError) -> Option<ResponseCode> {
    match error {
        NetError::Dns(DnsError::NoRecordsFound(answer)) => Some(answer.response_code),
        NetError::Dns(DnsError::ResponseCode(code)) => Some(*code),
        _ => None,
    }
}

/// Returns whether a name server has answered that the name has no such records.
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
