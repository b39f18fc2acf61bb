//! Broadcasts in fragments on a WAN, with losses and lost hosts.

use memberlist::memory::LinkConfig;
use tokio::time::sleep;

use super::world::{SECOND, SMALL, STATELESS, STEP, Setup};

const IN_FRAGMENTS: usize = 16 << 10;

#[tokio::test(start_paused = true)]
async fn sixteen_kib_arrive_as_fast_as_one_packet() {
    for is_quic in [false, true] {
        let mut world = Setup { size: 12, is_quic, ..STATELESS }.start().await;
        world.write(0, IN_FRAGMENTS).await;
        sleep(2 * STEP).await;
        assert!((1..12).all(|number| world.messages(number) == [0]), "QUIC: {is_quic}");
        assert_eq!(world.total(|stats| stats.broadcast_pulls).await, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn members_pull_what_the_trees_fail_to_bring() {
    for is_quic in [false, true] {
        let mut world = Setup { size: 12, is_quic, ..STATELESS }.start().await;
        let link = LinkConfig { delay: STEP / 4, ..LinkConfig::default() };
        world.cluster.network().set_default_link(LinkConfig { loss: 0.2, ..link });
        world.cut_off(|number| number > 8);
        for origin in 0..9 {
            world.write(origin, [SMALL, IN_FRAGMENTS][origin % 2]).await;
        }
        sleep(SECOND).await;

        world.cluster.network().set_default_link(link);
        sleep(5 * SECOND).await;
        world.converge().await;
        assert!(world.total(|stats| stats.broadcasts_pulled).await > 3 * 9);
    }
}
