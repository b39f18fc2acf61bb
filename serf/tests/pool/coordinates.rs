//! Network coordinates.

use std::time::Duration;

use bytes::Bytes;
use memberlist_serf::Status;
use tokio::time::sleep;

use crate::net::{
    AckPayload, Net, Node, addr, config, delayed, leave, status, wait, wait_for, wait_until_reaped,
};

/// Serf: `TestSerf_Coordinates`.
#[tokio::test(start_paused = true)]
async fn probes_move_coordinates_apart_and_a_reaped_member_has_none() {
    let net = Net::new();
    net.0.set_default_link(delayed(20));
    let mut settings = config(1);
    settings.tombstone_timeout = Duration::from_secs(1);
    let first = net.start(1, settings).await;
    let second = net.start(2, config(2)).await;
    assert_eq!(first.coordinate("n1").unwrap(), second.coordinate("n2").unwrap());
    assert_eq!(first.rtt("n1", "n2"), None);
    second.join(addr(1)).await.unwrap();
    let fits =
        |node: &Node| node.rtt("n1", "n2").is_some_and(|rtt| rtt.as_millis().abs_diff(40) < 5);
    wait("both estimate the round trip", || fits(&first) && fits(&second)).await;
    leave(second).await;
    wait_until_reaped(&[&first], "n2").await;
    assert_eq!(first.coordinate("n2"), None);
}

#[tokio::test(start_paused = true)]
async fn the_nearest_members_are_alive() {
    let [first, _second, third, fourth] = Net::new().pool().await;
    wait("n1 has pinged all", || first.nearest(9).len() == 3).await;
    assert!(first.nearest(9).is_sorted_by_key(|(_, rtt)| *rtt));
    leave(third).await;
    fourth.shutdown().await;
    wait_for(&[&first], "n4", Status::Failed).await;
    let names: Vec<_> = first.nearest(9).into_iter().map(|(name, _)| name).collect();
    assert_eq!(names, ["n2"]);
}

/// Returns the payload of an ack: the version, then a MessagePack map with a point at the origin.
fn ack_payload(version: u8, dimensions: u8) -> Bytes {
    let zero = [0xcb, 0, 0, 0, 0, 0, 0, 0, 0];
    let point = zero.repeat(dimensions.into());
    [&[version, 0x81, 0xa3][..], b"Vec", &[0x90 + dimensions], &point].concat().into()
}

/// Serf: `TestSerf_PingDelegateVersioning`, `TestSerf_PingDelegateRogueCoordinate`.
#[tokio::test(start_paused = true)]
async fn a_coordinate_of_another_version_or_dimension_is_ignored() {
    for (version, dimensions, is_used) in [(1, 8, true), (2, 8, false), (1, 9, false)] {
        let net = Net::new();
        let [first] = net.pool().await;
        let _second = net.puppet(2, AckPayload(ack_payload(version, dimensions))).await;
        sleep(Duration::from_secs(5)).await;
        assert_eq!(status(&first, "n2"), Some(Status::Alive));
        assert_eq!(first.coordinate("n2").is_some(), is_used, "{version}, {dimensions}");
        assert_eq!(first.drops().coordinates > 0, dimensions != 8);
    }
}
