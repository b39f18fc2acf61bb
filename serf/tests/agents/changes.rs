//! Names that are in use, and the replacement of all agents.

use memberlist_serf::{Config, Status};

use crate::nodes::{Agent, Member, wait};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Serf"]
async fn a_name_in_use_costs_only_the_second_node() {
    let dir = tempfile::tempdir().unwrap();
    let (mut agents, members) = crate::pool(dir.path(), None).await;
    let second = Member::start(Config::new("go2")).await;
    let refused = second.serf.join(agents[0].addr).await.unwrap_err();
    assert!(format!("{refused:?}").contains("NameNotFree"), "{refused:?}");
    // A second agent stops at the end of its vote. The vote about an agent comes last, since only
    // agents log their votes.
    for name in ["rust1", "go1"] {
        let others = tempfile::tempdir().unwrap();
        let mut second = Agent::start(name, others.path(), None);
        wait("the second node starts", || second.status(name).is_some()).await;
        second.run("join", &[&agents[0].addr.to_string()]);
        wait("the second node stops", || !second.is_running()).await;
    }
    drop(second);
    for agent in &agents {
        wait("each vote of an agent is won", || {
            let log = agent.log();
            log.matches("Node name conflicts").count() == log.matches("majority in name").count()
        })
        .await;
    }
    for agent in &mut agents {
        assert!(agent.is_running(), "{}", agent.name);
    }
    for member in &members {
        for name in ["go0", "go1", "go2", "rust1"] {
            wait("all are alive", || member.status(name) == Some(Status::Alive)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Serf"]
async fn no_event_is_lost_while_all_agents_are_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let mut agents: Vec<_> =
        (0..3).map(|i| Agent::start(&format!("n{i}"), dir.path(), None)).collect();
    for agent in &agents {
        wait("an agent starts", || agent.status(&agent.name).is_some()).await;
        agent.run("join", &[&agents[0].addr.to_string()]);
    }
    let (mut sent, mut members) = (Vec::new(), Vec::<Member>::new());
    for i in 0..3 {
        for _ in 0..20 {
            // Events come from an agent as long as there is one.
            let event = format!("event {:03}", sent.len());
            let done = agents[0].run("event", &["-coalesce=false", "test", &event]);
            assert!(done.contains("dispatched"), "{done}");
            sent.push(event);
        }
        let old = agents.remove(agents.len() - 1);
        let left = old.run("leave", &[]);
        assert!(left.contains("Graceful leave complete"), "{left}");
        drop(old);
        let new = Member::start(Config::new(format!("n{}", 2 - i))).await;
        let seed = agents.first().map_or_else(|| members[0].serf.memberlist().addr(), |a| a.addr);
        new.serf.join(seed).await.unwrap();
        members.push(new);
        for n in 0..20 {
            let event = format!("event {:03}", sent.len());
            members[n % members.len()].serf.send_event("test", event.clone()).unwrap();
            sent.push(event);
        }
    }
    for member in &members {
        wait("a member has all events", || member.events().len() >= sent.len()).await;
        let mut events = member.events();
        events.sort_unstable();
        assert_eq!(events, sent);
        for name in ["n0", "n1", "n2"] {
            wait("all are alive", || member.status(name) == Some(Status::Alive)).await;
        }
    }
}
