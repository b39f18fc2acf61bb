//! Searches for lookups that break a promise, with random servers that disagree with each other.

use hickory_resolver::proto::rr::RecordType;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::scripted::{Report, look_up};
use crate::seeds::dns::search::{ADDRESSES, SERVICES, SPARES};
use crate::seeds::dns::servers::ATTEMPTS;

const NAMES: [&str; 4] = ["seeds.x", "seeds.y", "seeds.z", "seeds"];
const RESPONSES: [&str; 6] = ["found", "nxdomain", "nodata", "servfail", "servfail", "refused"];

/// Each server's response and delay for each name.
struct Case {
    servers: Vec<[(&'static str, u32); NAMES.len()]>,
    kinds: &'static [RecordType],
}

impl Case {
    fn new(seed: u64, responses: &[&'static str], max_millis: u32) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let count = rng.random_range(1..=3);
        let kinds = if rng.random() { ADDRESSES } else { SERVICES };
        let mut rule =
            |_| (responses[rng.random_range(..responses.len())], rng.random_range(..max_millis));
        Self { servers: (0..count).map(|_| NAMES.map(&mut rule)).collect(), kinds }
    }

    fn scripts(&self) -> Vec<String> {
        let rule = |(name, (response, millis)): (_, &_)| format!("{name}={response}@{millis} ");
        self.servers.iter().map(|server| NAMES.iter().zip(server).map(rule).collect()).collect()
    }

    async fn run(&self) -> Report {
        let scripts = self.scripts();
        look_up("seeds", self.kinds, &scripts.iter().map(String::as_str).collect::<Vec<_>>()).await
    }

    /// Returns the server and name that glibc would use, asking one query at a time.
    fn sequential(&self) -> Option<String> {
        let mut has_list_ended = false;
        for (position, name) in NAMES.into_iter().enumerate() {
            if has_list_ended && name != "seeds" {
                continue;
            }
            let mut moves_on = false;
            for (number, server) in self.servers.iter().enumerate() {
                let (response, _) = server[position];
                moves_on |= response != "refused";
                match response {
                    "found" => return Some(format!("{number}:{name}")),
                    "nxdomain" | "nodata" => break,
                    _ => {}
                }
            }
            has_list_ended |= !moves_on;
        }
        None
    }
}

#[tokio::test(start_paused = true)]
async fn without_an_overdue_query_the_order_of_responses_does_not_matter() {
    for seed in 0..1000 {
        // Three attempts stay below `max_silence`, which is 666 ms with three servers.
        let case = Case::new(seed, &RESPONSES, 200);
        let mut expected = Vec::new();
        if let Some(source) = case.sequential() {
            expected.extend(case.kinds.iter().map(|kind| format!("{source}/{kind}")));
        }
        assert_eq!(case.run().await.found, expected.join(" "), "{:?}", case.scripts());
    }
}

#[tokio::test(start_paused = true)]
async fn slow_and_dead_servers_neither_mix_names_nor_multiply_queries() {
    let responses = [&RESPONSES[..], &["silent", "silent"]].concat();
    for seed in 0..1000 {
        let case = Case::new(seed, &responses, 2000);
        let Report { found, log, .. } = case.run().await;
        let scripts = case.scripts();

        let names: Vec<_> = found.split(' ').map(|it| it.split([':', '/']).nth(1)).collect();
        assert!(names.iter().all(|name| *name == names[0]), "{found}: {scripts:?}");
        let count = |query| log.asked.iter().filter(|other| *other == query).count();
        // Once the spares for later names run out, a query can be cancelled and start again.
        let starts = if log.most_at_once > SPARES / 2 { 2 } else { 1 };
        assert!(log.asked.iter().all(|query| count(query) <= starts * ATTEMPTS), "{scripts:?}");
        assert!(log.most_at_once <= case.servers.len() * case.kinds.len() + SPARES, "{scripts:?}");
    }
}
