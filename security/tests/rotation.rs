//! Keys that change while messages are sealed and opened, through the public interface.

use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use memberlist_security::{HEAD, KeySize, Keyring, OpenError, SecretKey, Version, open, seal};

const ROTATIONS: usize = 200;
const MESSAGES: u64 = 2000;
const AAD: &[u8] = b"dc1-prod";

fn generate(n: usize) -> SecretKey {
    let sizes = [KeySize::Bits128, KeySize::Bits192, KeySize::Bits256];
    SecretKey::generate(sizes[n % sizes.len()]).unwrap()
}

fn sealed(keyring: &Keyring, content: &[u8]) -> Vec<u8> {
    let mut buffer = vec![0; HEAD];
    buffer.extend_from_slice(content);
    let _ = seal(keyring, Version::V1, AAD, &mut buffer, HEAD).unwrap();
    buffer
}

/// Counts opened and lost messages. Threads count and do not panic, since others wait for them.
#[derive(Default)]
struct Tally {
    opened: AtomicU64,
    lost: AtomicU64,
}

impl Tally {
    fn open(&self, keyring: &Keyring, mut message: Vec<u8>) {
        let content = open(keyring, AAD, &mut message, false);
        let counter =
            if content.is_ok_and(|content| content == b"ping") { &self.opened } else { &self.lost };
        counter.fetch_add(1, Ordering::Relaxed);
    }
}

/// Seals messages and opens those of another thread. The number of messages in between is limited.
fn traffic(
    keyring: &Keyring,
    stop: &AtomicBool,
    tally: &Tally,
    (out, into): (SyncSender<Vec<u8>>, Receiver<Vec<u8>>),
) {
    while !stop.load(Ordering::Relaxed) {
        let _ = out.try_send(sealed(keyring, b"ping"));
        for message in into.try_iter() {
            tally.open(keyring, message);
        }
    }
}

/// Stops the traffic even after a panic, so that the test does not wait for it.
struct StopAtEnd<'s>(&'s AtomicBool);

impl Drop for StopAtEnd<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Every message is sealed with an installed key, and opens while that key is installed.
#[test]
fn no_message_is_lost_while_keys_are_installed_and_activated() {
    let keyring = Keyring::new(generate(0));
    let (stop, tally) = (AtomicBool::new(false), Tally::default());
    let ((a_out, b_in), (b_out, a_in)) = (sync_channel(8), sync_channel(8));
    std::thread::scope(|scope| {
        scope.spawn(|| traffic(&keyring, &stop, &tally, (a_out, a_in)));
        scope.spawn(|| traffic(&keyring, &stop, &tally, (b_out, b_in)));
        let _stop = StopAtEnd(&stop);
        for round in 0.. {
            // The scheduler may run all traffic between two activations, so this is a condition
            // too.
            let used_keys = keyring.list().iter().filter(|key| key.sealed > 0).count();
            let has_traffic = tally.opened.load(Ordering::Relaxed) >= MESSAGES && used_keys > 1;
            if round >= ROTATIONS && has_traffic {
                break;
            }
            rotate(&keyring, round);
        }
    });
    assert_eq!(tally.lost.into_inner(), 0);
}

/// Removes only keys that were never primary, so that every message can still be opened.
fn rotate(keyring: &Keyring, round: usize) {
    let (used, unused) = (generate(round), generate(round + 1));
    let (used_name, unused_name) = (used.fingerprint(), unused.fingerprint());
    if keyring.list().len() < 20 {
        assert_eq!(keyring.install(used), Ok(true));
        keyring.activate(&used_name).unwrap();
    }
    assert_eq!(keyring.install(unused), Ok(true));
    // The last key is the unused one.
    let list = keyring.list();
    keyring.activate(&list[(round * 7) % (list.len() - 1)].fingerprint).unwrap();
    keyring.remove(&unused_name).unwrap();
}

/// Two members rotate their keys in three steps. Each step is finished on both before the next one
/// starts. So each member can always open the other's messages.
#[test]
fn a_rotation_in_three_steps_loses_nothing() {
    let first = generate(0);
    let members = [Keyring::new(first.clone()), Keyring::new(first)];
    let (stop, tally) = (AtomicBool::new(false), Tally::default());
    // A key is removed only after the messages from before the activation have been opened.
    let gate = Barrier::new(3);
    std::thread::scope(|scope| {
        for (own, other) in [(0, 1), (1, 0)] {
            let (own, other) = (members[own].clone(), members[other].clone());
            let (stop, tally, gate) = (&stop, &tally, &gate);
            scope.spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    (0..50).for_each(|_| tally.open(&other, sealed(&own, b"ping")));
                    gate.wait();
                    gate.wait();
                }
            });
        }
        for round in 0..ROTATIONS {
            let old = members[0].primary();
            let new = generate(round);
            let name = new.fingerprint();
            let both = |step: &dyn Fn(&Keyring) -> bool| {
                let refused = members.iter().filter(|member| !step(member)).count();
                tally.lost.fetch_add(refused as u64, Ordering::Relaxed);
            };
            both(&|member| member.install(new.clone()) == Ok(true));
            both(&|member| member.activate(&name).is_ok());
            gate.wait();
            both(&|member| member.remove(&old).is_ok());
            stop.store(round + 1 == ROTATIONS, Ordering::Relaxed);
            gate.wait();
        }
    });
    assert_eq!(
        (tally.lost.into_inner(), tally.opened.into_inner()),
        (0, 2 * 50 * ROTATIONS as u64)
    );
    assert!(members.iter().all(|member| member.list().len() == 1));
}

/// This holds from the moment when `remove` returns.
#[test]
fn a_removed_key_opens_no_message_in_any_thread() {
    let keyring = Keyring::new(generate(0));
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                for round in 0..ROTATIONS {
                    let key = generate(round);
                    let alone = Keyring::new(key.clone());
                    let message = sealed(&alone, b"secret");
                    let name = key.fingerprint();
                    keyring.install(key).unwrap();
                    assert!(open(&keyring, AAD, &mut message.clone(), false).is_ok());
                    keyring.remove(&name).unwrap();
                    let mut message = message;
                    let refused = open(&keyring, AAD, &mut message, false);
                    assert_eq!(refused, Err(OpenError::NoKeyFits));
                }
            });
        }
    });
    assert_eq!(keyring.list().len(), 1);
}
