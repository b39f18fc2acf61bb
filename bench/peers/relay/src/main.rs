//! Emulates a WAN with a tun device, because many kernels lack `netem`.
//!
//! The relay returns each IPv4 packet to the kernel after half a round trip, unless the packet is
//! lost. It exchanges the third bytes of the two addresses, so a packet from 10.0.1.1 to 10.0.2.2
//! arrives from 10.0.2.1 at 10.0.1.2. `bench/src/cluster/network.rs` starts the relay, and sets up
//! the routes.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::error::Error;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};
use std::{env, io, process, thread};

use tun_rs::{DeviceBuilder, SyncDevice};

const USAGE: &str = "expected the arguments DEVICE ROUND_TRIP_MS LOSS_PERCENT MEGABITS_PER_S";

/// The longest wait in the queue of a host's link. A packet that would wait longer is dropped.
const QUEUE: Duration = Duration::from_millis(100);
const MTU: usize = 1500;

/// Offsets in the IPv4 header.
const SOURCE_SUBNET: usize = 14;
const DESTINATION_SUBNET: usize = 18;
const DESTINATION_HOST: usize = 19;

/// A packet with the time of its arrival.
type Delayed = (Instant, Vec<u8>);

/// The links towards all hosts.
struct Links {
    delay: Duration,
    /// The probability that a packet is lost.
    loss: f64,
    bytes_per_s: f64,
    /// For each host, the time at which its link has sent all queued packets.
    busy_until: HashMap<u8, Instant>,
}

impl Links {
    /// Queues a packet on the link of a host. Returns the time of its arrival, or `None` if it is
    /// lost.
    fn transmit(&mut self, host: u8, bytes: usize, now: Instant) -> Option<Instant> {
        let busy_until = self.busy_until.entry(host).or_insert(now);
        let start = now.max(*busy_until);
        if start > now + QUEUE || fastrand::f64() < self.loss {
            return None;
        }
        *busy_until = start + Duration::from_secs_f64(bytes as f64 / self.bytes_per_s);
        Some(*busy_until + self.delay)
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [name, round_trip_ms, loss_percent, megabits_per_s] = &arguments[..] else {
        return Err(USAGE.into());
    };
    let links = Links {
        delay: Duration::from_millis(round_trip_ms.parse()?) / 2,
        loss: loss_percent.parse::<f64>()? / 100.0,
        bytes_per_s: megabits_per_s.parse::<f64>()? * 1e6 / 8.0,
        busy_until: HashMap::new(),
    };
    let device = Arc::new(DeviceBuilder::new().name(name).build_sync()?);

    let (sender, receiver) = channel();
    let reader = Arc::clone(&device);
    thread::spawn(move || exit_after(read_packets(&reader, links, &sender)));
    thread::spawn(move || exit_after(deliver_packets(&device, &receiver)));

    // The benchmark waits for this line, as for the first line of a library's program.
    println!(r#"{{"implementation":"relay","version":"{}"}}"#, env!("CARGO_PKG_VERSION"));
    // Standard input ends when the benchmark exits.
    io::copy(&mut io::stdin(), &mut io::sink())?;
    Ok(())
}

fn exit_after(result: Result<(), Box<dyn Error>>) {
    if let Err(error) = result {
        eprintln!("the relay has failed: {error}");
    }
    process::exit(1);
}

fn read_packets(
    device: &SyncDevice,
    mut links: Links,
    delayed: &Sender<Delayed>,
) -> Result<(), Box<dyn Error>> {
    let mut buffer = [0; MTU];
    loop {
        let length = device.recv(&mut buffer)?;
        let mut packet = buffer[..length].to_vec();
        let is_ipv4 = length > DESTINATION_HOST && packet[0] >> 4 == 4;
        if !is_ipv4 {
            continue;
        }
        // The checksums stay valid, because both bytes have the same position in their 16-bit
        // words.
        packet.swap(SOURCE_SUBNET, DESTINATION_SUBNET);
        if let Some(arrival) = links.transmit(packet[DESTINATION_HOST], length, Instant::now()) {
            delayed.send((arrival, packet))?;
        }
    }
}

fn deliver_packets(device: &SyncDevice, delayed: &Receiver<Delayed>) -> Result<(), Box<dyn Error>> {
    let mut in_flight = BinaryHeap::<Reverse<Delayed>>::new();
    loop {
        let Some(Reverse((arrival, packet))) = in_flight.peek() else {
            in_flight.push(Reverse(delayed.recv()?));
            continue;
        };
        let wait = arrival.saturating_duration_since(Instant::now());
        if wait.is_zero() {
            device.send(packet)?;
            in_flight.pop();
        } else if let Ok(next) = delayed.recv_timeout(wait) {
            in_flight.push(Reverse(next));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_host_has_its_own_bandwidth_and_queue() {
        let delay = Duration::from_millis(75);
        let mut links = Links { delay, loss: 0.0, bytes_per_s: 16e3, busy_until: HashMap::new() };
        let now = Instant::now();
        let mut micros = |host| Some((links.transmit(host, 1000, now)? - now).as_micros());
        let expected = [Some(137_500), Some(200_000), None, Some(137_500)];
        assert_eq!([1, 1, 1, 2].map(&mut micros), expected);
    }
}
