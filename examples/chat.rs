//! A chat. `broadcast` sends a line to all members, `send_reliable` sends one to a single member,
//! and events show who joins and leaves.
//!
//! Without arguments, the program runs three nodes, "ada", "bob" and "eve", and checks which lines
//! each of them receives. With a name, it is a chat for people:
//!
//! ```text
//! cargo run --release --example chat
//! cargo run --release --example chat -- --name ada --bind 127.0.0.1:7946
//! cargo run --release --example chat -- --name bob --bind 127.0.0.1:7947 --join 127.0.0.1:7946
//! ```
//!
//! | input | effect |
//! |---|---|
//! | `text` | Sends a line to all members. |
//! | `/to NAME text` | Sends a line to one member. |
//! | `/who` | Lists the members. |
//! | `/quit` | Leaves the chat. |

use std::error::Error;
use std::io::BufRead;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;
use memberlist::{Builder, Config, Event, Member, Memberlist, NodeState, net::NetTransport};
use memberlist::{Encryption, Messages, Subscription, UserMessage};
use tokio::sync::mpsc;
use tokio::time::timeout;

type Failure = Box<dyn Error + Send + Sync>;
type Screen = mpsc::UnboundedSender<String>;

/// The longest time to wait. It is sufficient on a busy machine.
const BOUND: Duration = Duration::from_secs(60);

/// Starts a chat with the other members of a cluster. Without a name, runs a demonstration.
#[derive(Parser, Debug)]
struct Flags {
    /// Your name, unique in the chat.
    #[arg(long, requires = "bind")]
    name: Option<String>,
    /// The address at which the others reach you.
    #[arg(long, requires = "name")]
    bind: Option<SocketAddr>,
    /// The address of a member.
    #[arg(long, requires = "name")]
    join: Option<String>,
    /// A file with the key that all members share. Required unless --bind is a loopback address.
    #[arg(long, requires = "name")]
    key_file: Option<PathBuf>,
}

struct Person {
    node: Memberlist<NetTransport>,
    /// New lines for the screen.
    lines: mpsc::UnboundedReceiver<String>,
    /// Lines that are already on the screen.
    seen: Vec<String>,
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let flags = Flags::parse();
    match (flags.name, flags.bind) {
        (Some(name), Some(bind)) => {
            let mut config = Config::lan(name);
            config.encryption = flags.key_file.map(Encryption::from_join_key_file).transpose()?;
            chat(config, bind, flags.join).await
        }
        _ => demonstrate().await,
    }
}

/// Runs three nodes in one process.
async fn demonstrate() -> Result<(), Failure> {
    let any_port = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let mut ada = Person::start(Config::lan("ada"), any_port).await?;
    let mut bob = Person::start(Config::lan("bob"), any_port).await?;
    let mut eve = Person::start(Config::lan("eve"), any_port).await?;
    let seed = ada.node.addr().to_string();
    bob.node.join([&seed]).await?;
    eve.node.join([&seed]).await?;
    // bob has only contacted ada. The update about eve came from ada's node.
    bob.sees("* eve is here").await?;
    eve.sees("* bob is here").await?;

    ada.execute("Good morning, all!").await?;
    bob.sees("ada: Good morning, all!").await?;
    eve.sees("ada: Good morning, all!").await?;
    eve.execute("/to bob Coffee at ten?").await?;
    bob.sees("eve, to you alone: Coffee at ten?").await?;
    eve.execute("/quit").await?;
    ada.sees("* eve has left").await?;
    bob.sees("* eve has left").await?;

    bob.node.shutdown().await;
    ada.node.shutdown().await;
    while let Some(line) = ada.lines.recv().await {
        ada.seen.push(line);
    }
    if ada.seen.iter().any(|line| line.contains("Coffee")) {
        Err("ada received a line for bob alone".into())
    } else {
        Ok(())
    }
}

/// Runs the chat for the person at the keyboard.
async fn chat(config: Config, bind: SocketAddr, seed: Option<String>) -> Result<(), Failure> {
    let mut person = Person::start(config, bind).await?;
    if let Some(seed) = seed {
        person.node.join([seed]).await?;
    }
    println!(
        "You are {} at {}. /to NAME text, /who, /quit",
        person.node.name(),
        person.node.addr()
    );
    let mut typed = typed_lines();
    loop {
        let line = tokio::select! {
            Some(line) = person.lines.recv() => {
                println!("{}", line);
                continue;
            }
            typed = typed.recv() => typed.unwrap_or_else(|| "/quit".to_owned()),
            _ = tokio::signal::ctrl_c() => "/quit".to_owned(),
        };
        match person.execute(&line).await {
            Ok(true) => {}
            Ok(false) => return Ok(()),
            // The chat continues after errors, for example an unknown name or a line that does not
            // fit a packet.
            Err(error) => println!("! {error}"),
        }
    }
}

impl Person {
    async fn start(config: Config, bind: SocketAddr) -> Result<Self, Failure> {
        let (builder, messages) = Builder::new(config).messages();
        let node = builder.start(NetTransport::bind_addr(bind)?).await?;
        let (sender, lines) = mpsc::unbounded_channel();
        tokio::spawn(print_events(node.subscribe(), messages, sender));
        Ok(Self { node, lines, seen: Vec::new() })
    }

    /// Executes a line of input. Returns false after `/quit`.
    async fn execute(&self, line: &str) -> Result<bool, Failure> {
        // The text contains the name of the sender, for the receivers. This proves nothing: any
        // member could write another name.
        let own_name = self.node.name();
        match line.split_once(' ').unwrap_or((line, "")) {
            ("", _) => {}
            ("/quit", _) => {
                // Without the leave message, the other nodes would suspect a failure for some
                // seconds.
                let left = self.node.leave(Duration::from_secs(5)).await;
                self.node.shutdown().await;
                if let Err(error) = left {
                    println!("{error}");
                }
                return Ok(false);
            }
            ("/who", _) => {
                let members = self.node.members();
                for m in members.iter() {
                    println!("  {} is {}", m.id(), m.state);
                }
            }
            ("/to", rest) => {
                let (name, text) = rest.split_once(' ').ok_or("/to NAME text")?;
                self.node.send_reliable(name, format!("{own_name}, to you alone: {text}")).await?;
            }
            _ => self.node.broadcast(format!("{own_name}: {line}")).await?,
        }
        Ok(true)
    }

    /// Waits until a line is on the screen.
    async fn sees(&mut self, wanted: &str) -> Result<(), Failure> {
        let name = self.node.name().to_owned();
        while !self.seen.iter().any(|line| line == wanted) {
            match timeout(BOUND, self.lines.recv()).await {
                Ok(Some(line)) => self.seen.push(line),
                _ => {
                    return Err(
                        format!("{name} received {:?}, but not {wanted:?}", self.seen).into()
                    );
                }
            }
        }
        println!("[{name}'s screen] {wanted}");
        Ok(())
    }
}

/// Turns events and messages into lines for the screen, until the node is shut down.
async fn print_events(mut events: Subscription, mut messages: Messages, lines: Screen) {
    loop {
        let new = tokio::select! {
            Some(event) = events.next() => notices(&event),
            Some(message) = messages.next() => vec![spoken(&message)],
            else => return,
        };
        for line in new {
            // An error means that the receiver was dropped.
            let _ = lines.send(line);
        }
    }
}

fn notices(event: &Event) -> Vec<String> {
    let here = |member: &Member| format!("* {} is here", member.id());
    match event {
        // Members of the snapshot have no event `Joined`.
        Event::Snapshot { members, .. } => {
            members.iter().filter(|member| member.state.is_live()).map(here).collect()
        }
        Event::Joined(member) => vec![here(member)],
        Event::Left(member) if member.state == NodeState::Left => {
            vec![format!("* {} has left", member.id())]
        }
        Event::Left(member) => vec![format!("* {} does not answer any more", member.id())],
        _ => Vec::new(),
    }
}

fn spoken(message: &UserMessage) -> String {
    // The text comes from the network. Control characters could change the terminal.
    String::from_utf8_lossy(&message.payload).replace(char::is_control, "?")
}

/// Reads standard input on a separate thread. The read cannot be cancelled, and must not delay the
/// exit of the process.
fn typed_lines() -> mpsc::Receiver<String> {
    let (sender, receiver) = mpsc::channel(1);
    std::thread::spawn(move || {
        let lines = std::io::stdin().lock().lines();
        lines.map_while(Result::ok).try_for_each(|line| sender.blocking_send(line))
    });
    receiver
}
