//! A full member of a [Serf](https://github.com/hashicorp/serf) pool.
//!
//! Serf layers user events, queries, tags, network coordinates and Lamport-ordered leave messages
//! on top of HashiCorp's `memberlist`. This crate implements that protocol on
//! [`memberlist`](memberlist::Memberlist), so a Rust process can join a pool of Serf agents.
//!
//! ```no_run
//! use memberlist::Encryption;
//! use memberlist_serf::{Answer, Config, Event, QueryOptions, Serf};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let mut config = Config::new("web-3");
//! config.memberlist.encryption = Some(Encryption::from_file("keyring.json", Vec::new())?);
//! let node = Serf::bind("0.0.0.0:7946", config).await?;
//! let mut events = node.subscribe();
//! node.join("10.0.0.1:7946").await?;
//! node.send_event("deploy", "v7")?;
//!
//! let mut answers = node.query("load", "", &QueryOptions::default())?;
//! while let Some(answer) = answers.next().await {
//!     if let Answer::Response { from, payload } = answer {
//!         println!("{from}: {payload:?}");
//!     }
//! }
//! while let Some(event) = events.next().await {
//!     if let Event::Query(query) = event {
//!         node.respond(&query, "0.5")?;
//!     }
//! }
//! # Ok(()) }
//! ```
//!
//! # Lamport times
//!
//! Each member has a counter, its *Lamport clock*. A member gives a new event the next number of
//! its counter, which is the event's *Lamport time*. When it receives an event, it moves its
//! counter past that event's number. Queries have a second such clock, and joins and leaves a
//! third.
//!
//! Each member stores the events of the last 512 Lamport times, up to 4 MiB, and passes them to
//! members that join or have missed them. These are about the last 512 events; there are more if
//! several members have sent events with the same number.

#![warn(missing_debug_implementations)]

// rustdoc lists `Serf`'s methods in module order, so these two come first.
mod start;

mod handle;

mod leave;

mod clock;
mod config;
mod coordinate;
mod delegate;
mod driver;
mod error;
mod event;
mod keys;
mod member;
mod pool;
mod reachability;
mod rotation;
mod snapshot;
mod subscription;
pub mod tags;
pub mod wire;

pub use config::Config;
pub use coordinate::Coordinate;
pub use error::{SendError, StartError};
pub use event::{Event, Query, UserEvent};
pub use handle::{Answers, QueryOptions, Serf};
pub use keys::{KeyCommand, KeyReport};
pub use member::{Member, Status};
pub use pool::Drops;
pub use pool::queries::{Answer, Filters};
pub use reachability::Reachability;
pub use rotation::KeysError;
pub use subscription::Subscription;
pub use tags::Tags;
