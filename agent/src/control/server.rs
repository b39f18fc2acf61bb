//! The server of the control socket. Only the user of the agent, and root, can open the socket.

use std::path::Path;
use std::sync::Arc;

use crate::node::Agent;

#[cfg(not(unix))]
pub(crate) struct Socket;

#[cfg(not(unix))]
impl Socket {
    pub(crate) fn open(path: Option<&Path>, _: &str) -> Result<Option<Self>, String> {
        match path {
            Some(_) => Err("--socket: this system has no Unix sockets; write commands to the agent's standard input".to_owned()),
            None => Ok(None),
        }
    }

    pub(crate) fn serve(&mut self, _: Arc<Agent>) {}
}

#[cfg(unix)]
pub(crate) use unix::Socket;

#[cfg(unix)]
mod unix {
    use std::fs::{self, DirBuilder, Permissions};
    use std::hash::{BuildHasher, RandomState};
    use std::io;
    use std::os::unix::fs::{DirBuilderExt, FileTypeExt, MetadataExt, PermissionsExt};
    use std::os::unix::net::UnixStream as Probe;
    use std::path::PathBuf;
    use std::time::Duration;

    use memberlist::transport::descriptors;
    use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Interest};
    use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
    use tokio::net::{UnixListener, UnixStream};
    use tokio::sync::mpsc::Receiver;
    use tokio::sync::{OwnedSemaphorePermit, Semaphore};
    use tokio::task::JoinHandle;
    use tokio::time::{sleep, timeout};
    use tracing::warn;

    use super::*;
    use crate::commands::state::{STATE, StateCommand};
    use crate::commands::{self, Command};
    use crate::control::EVENTS;
    use crate::control::socket::{Answer, fits_a_socket, socket_dirs, socket_path};
    use crate::control::stdin::{Line, MAX_STATE_LINE_BYTES};
    use crate::output::report::Report;
    use crate::output::{Entry, Output, QUEUE};

    /// The maximum number of clients that wait for the answer to a command. Further ones wait.
    const MAX_CLIENTS: usize = 32;
    /// The maximum number of clients of `events`, and that of `state watch`. Further ones get an
    /// error.
    const MAX_SUBSCRIBERS: usize = 32;
    /// The number of reports that wait for a client of `state watch`. Each may be large, so a slow
    /// client skips versions.
    const WATCH_QUEUE: usize = 1;
    /// The time between two checks whether a client that has shut down its sending side is still
    /// there.
    const HANGUP_CHECK_INTERVAL: Duration = Duration::from_millis(200);
    /// The length of `text` or `json`, of the longest command, and of two line breaks.
    const MAX_REQUEST_BYTES: u64 = 4 + MAX_STATE_LINE_BYTES as u64 + 2;
    /// The longest time to receive a command.
    const MAX_REQUEST_TIME: Duration = Duration::from_secs(10);
    const ACCEPT_BACKOFF: Duration = Duration::from_secs(1);

    /// A command that is answered until the client closes the connection.
    enum Subscription {
        Events,
        Watch(Command),
    }

    /// The free places for each kind of [`Subscription`].
    struct Subscribers {
        events: Semaphore,
        watches: Semaphore,
    }

    /// An open socket. Dropping it removes its file.
    pub(crate) struct Socket {
        path: PathBuf,
        /// `None` once clients are served.
        listener: Option<UnixListener>,
        accepting: Option<JoinHandle<()>>,
    }

    impl Drop for Socket {
        fn drop(&mut self) {
            self.accepting.iter().for_each(JoinHandle::abort);
            // The file may be removed already.
            let _ = fs::remove_file(&self.path);
        }
    }

    impl Socket {
        /// Opens the socket. Clients wait until [`serve`](Self::serve) is called. Without a path, a
        /// socket that cannot be opened only causes a warning.
        ///
        /// # Errors
        /// Fails if there is a path, and the socket cannot be opened there.
        pub(crate) fn open(path: Option<&Path>, name: &str) -> Result<Option<Self>, String> {
            let opened = match path {
                Some(path) => {
                    let opened = listen(path).map(|listener| (path.to_owned(), listener));
                    opened.map_err(|error| format!("--socket {}: {error}", path.display()))?
                }
                None => {
                    let dir = socket_dirs().swap_remove(0);
                    match listen_in_own_dir(&dir, name) {
                        Ok(opened) => opened,
                        Err(error) => {
                            warn!(dir = %dir.display(), %error,
                                "could not open the control socket, so commands from other processes fail; set --socket");
                            return Ok(None);
                        }
                    }
                }
            };
            let (path, listener) = opened;
            Ok(Some(Self { path, listener: Some(listener), accepting: None }))
        }

        /// Executes the commands of clients from now on.
        pub(crate) fn serve(&mut self, agent: Arc<Agent>) {
            let listener = self.listener.take();
            self.accepting = listener.map(|listener| tokio::spawn(accept(listener, agent)));
        }
    }

    fn listen_in_own_dir(dir: &Path, name: &str) -> io::Result<(PathBuf, UnixListener)> {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        let found = fs::symlink_metadata(dir)?;
        // Another user may have created the directory in the directory for temporary files.
        let is_own = found.is_dir() && found.uid() == nix::unistd::geteuid().as_raw();
        if !is_own || found.mode() & 0o077 != 0 {
            let text = format!("{} can be used by other users", dir.display());
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, text));
        }
        let path = socket_path(dir, name, std::process::id());
        Ok((path.clone(), listen(&path)?))
    }

    /// Binds the socket with mode 0600. Replaces the socket of an agent that has exited.
    fn listen(path: &Path) -> io::Result<UnixListener> {
        if !fits_a_socket(path) {
            return Err(io::Error::other("the path is too long for a socket"));
        }
        match Probe::connect(path) {
            Ok(_) => return Err(io::Error::other("another agent uses this socket")),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(_) if !fs::symlink_metadata(path)?.file_type().is_socket() => {
                return Err(io::Error::other("there is another file at this path"));
            }
            Err(_) => {}
        }
        // The socket gets its name only when it has its mode, so nobody can connect to it before.
        let unnamed = temporary_path(path);
        let listener = UnixListener::bind(&unnamed)?;
        let named = fs::set_permissions(&unnamed, Permissions::from_mode(0o600))
            .and_then(|()| fs::rename(&unnamed, path));
        if named.is_err() {
            // The first error is returned.
            let _ = fs::remove_file(&unnamed);
        }
        named.map(|()| listener)
    }

    /// Returns a random path in the same directory that also fits a socket.
    fn temporary_path(path: &Path) -> PathBuf {
        let mut name = format!("{:016x}", RandomState::new().hash_one(path));
        while !fits_a_socket(&path.with_file_name(&name)) && name.len() > 1 {
            name.pop();
        }
        path.with_file_name(name)
    }

    async fn accept(listener: UnixListener, agent: Arc<Agent>) {
        let places = Arc::new(Semaphore::new(MAX_CLIENTS));
        let subscribers = Arc::new(Subscribers {
            events: Semaphore::new(MAX_SUBSCRIBERS),
            watches: Semaphore::new(MAX_SUBSCRIBERS),
        });
        // The semaphore is never closed.
        while let Ok(place) = Arc::clone(&places).acquire_owned().await {
            match descriptors::with_reclaim(|| listener.accept()).await {
                Ok((client, _)) => {
                    let agent = Arc::clone(&agent);
                    let subscribers = Arc::clone(&subscribers);
                    tokio::spawn(async move {
                        // A client that hangs up is not an error of the agent.
                        let _ = answer(client, agent, place, &subscribers).await;
                    });
                }
                Err(error) => {
                    warn!(%error, "cannot accept clients on the control socket; retrying in 1 s");
                    sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
    }

    async fn answer(
        client: UnixStream,
        agent: Arc<Agent>,
        place: OwnedSemaphorePermit,
        subscribers: &Subscribers,
    ) -> io::Result<()> {
        let (read, write) = client.into_split();
        let mut read = BufReader::new(read.take(MAX_REQUEST_BYTES));
        let (mut form, mut command) = (Vec::new(), Vec::new());
        let request = async {
            read.read_until(b'\n', &mut form).await?;
            read.read_until(b'\n', &mut command).await
        };
        if timeout(MAX_REQUEST_TIME, request).await?? == 0 {
            // Another process has only checked whether this agent runs.
            return Ok(());
        }
        let is_cut = command.pop_if(|last| *last == b'\n').is_none();
        let is_unfinished = is_cut && read.get_ref().limit() > 0;
        let command = if is_unfinished { Line::Unfinished } else { Line::new(command, is_cut) };
        let subscription = Subscription::of(&command);
        let is_watch = matches!(subscription, Some(Subscription::Watch(_)));
        let capacity = if is_watch { WATCH_QUEUE } else { QUEUE };
        let (output, entries) = Output::to_client(form == b"json\n", capacity);
        let Some(subscription) = subscription else {
            // The command continues if the client hangs up, as a command on standard input does.
            tokio::spawn(async move { agent.handle(command, &output).await });
            return write_answers(entries, write).await;
        };
        drop(place);
        let report = async {
            subscription.report(&agent, subscribers, output).await;
            std::future::pending().await
        };
        tokio::select! {
            () = report => Ok(()),
            written = write_answers(entries, write) => written,
            hung_up = hangup(read.into_inner().into_inner()) => hung_up,
        }
    }

    impl Subscription {
        /// Returns `None` for all other commands, and for invalid lines.
        fn of(command: &Line) -> Option<Self> {
            let Line::Text(line) = command else { return None };
            if line.trim() == EVENTS
                || serde_json::from_str(line).is_ok_and(|[it]: [String; 1]| it == EVENTS)
            {
                return Some(Self::Events);
            }
            let command = commands::parse(line).ok()??;
            matches!(command, Command::State(StateCommand::Watch { .. }))
                .then_some(Self::Watch(command))
        }

        /// Reports until the node is shut down, or reports that no place is free.
        async fn report(self, agent: &Agent, subscribers: &Subscribers, output: Output) {
            let (places, name, activity) = match self {
                Self::Events => (&subscribers.events, EVENTS, "read the events"),
                Self::Watch(_) => (&subscribers.watches, STATE, "watch the state"),
            };
            let Ok(_place) = places.try_acquire() else {
                let text = format!("{MAX_SUBSCRIBERS} clients {activity} already");
                return output.send(Report::error(Some(name), text)).await;
            };
            match self {
                Self::Events => agent.report_all_events(output).await,
                Self::Watch(command) => agent.execute(command, &output).await,
            }
        }
    }

    async fn write_answers(
        mut entries: Receiver<Entry>,
        mut write: OwnedWriteHalf,
    ) -> io::Result<()> {
        while let Some(Entry::Report { text, is_error, is_incomplete }) = entries.recv().await {
            let mut line = serde_json::to_vec(&Answer { is_error, is_incomplete, text })?;
            line.push(b'\n');
            write.write_all(&line).await?;
        }
        write.shutdown().await
    }

    /// Waits until the client has closed the connection. A client such as `nc` shuts down only its
    /// sending side.
    async fn hangup(mut read: OwnedReadHalf) -> io::Result<()> {
        tokio::io::copy(&mut read, &mut tokio::io::sink()).await?;
        while !read.ready(Interest::WRITABLE).await?.is_write_closed() {
            sleep(HANGUP_CHECK_INTERVAL).await;
        }
        Ok(())
    }
}
