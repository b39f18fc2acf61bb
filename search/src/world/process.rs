//! One process: a node, the tasks of its application, and the facts that the checks need about it.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::ready;
use std::time::Duration;

use memberlist::memory::MemoryProcess;
use memberlist::protocol::RunId;
use memberlist::{Member, Memberlist};
use tokio::task::JoinSet;

use super::app_state::AppState;
use super::pool::ProcessTransport;
use crate::scenario::Ending;

pub(crate) type Node = Memberlist<ProcessTransport>;

pub(crate) struct Process {
    /// The position among all processes of the run.
    pub(crate) id: usize,
    pub(crate) slot: usize,
    pub(crate) name: String,
    pub(crate) addr: SocketAddr,
    pub(crate) run_id: Option<RunId>,
    pub(crate) started: Duration,
    /// When the process was killed or began to leave.
    pub(crate) stopped: Cell<Option<(Duration, Ending)>>,
    /// When the process called `shutdown` after its leave.
    pub(crate) shutdown_at: Cell<Option<Duration>>,
    /// When the process exited after its leave.
    pub(crate) exited_at: Cell<Option<Duration>>,
    /// The last result of `health`, unless it was healthy.
    pub(crate) trouble: RefCell<Option<String>>,
    /// When the application last wrote a value that is not small, or wrote at a high rate.
    pub(crate) last_heavy_write: Cell<Option<Duration>>,
    /// Whether a rotation must wait for this process: members have listed it, or an earlier run of
    /// it that did not leave.
    pub(crate) is_established: Cell<bool>,
    pub(crate) app_state: Arc<AppState>,
    pub(crate) node: RefCell<Option<Node>>,
    pub(crate) tasks: RefCell<JoinSet<()>>,
    pub(crate) memory_process: MemoryProcess,
}

impl Process {
    /// Returns the node, unless the process has stopped or is leaving.
    pub(crate) fn node(&self) -> Option<Node> {
        self.node.borrow().clone().filter(|_| self.is_running())
    }

    pub(crate) fn is_running(&self) -> bool {
        self.stopped.get().is_none()
    }

    pub(crate) fn has_left(&self) -> bool {
        self.stopped.get().is_some_and(|(_, how)| how == Ending::Leave)
    }

    /// Returns whether the process was running at some time from `since` on.
    pub(crate) fn ran_since(&self, since: Duration) -> bool {
        self.stopped.get().is_none_or(|(at, _)| at >= since)
    }

    /// Returns whether the record has the name and the address of this process. It may stem from an
    /// earlier process.
    pub(crate) fn matches(&self, member: &Member) -> bool {
        member.addr() == self.addr && member.id().as_str() == self.name
    }

    /// Starts a task of the application. The task pauses and ends with the process.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        if self.node.borrow().is_none() {
            return;
        }
        let process = self.memory_process.clone();
        let mut task = Box::pin(task);
        let mut tasks = self.tasks.borrow_mut();
        while tasks.try_join_next().is_some() {}
        tasks.spawn_local(poll_fn(move |cx| {
            ready!(process.poll_running(cx));
            task.as_mut().poll(cx)
        }));
    }
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.name, self.addr.ip())
    }
}
