//! When a client reports the loss of a lease. The cluster grants a TTL of 600 s.

use futures::FutureExt as _;

use super::cluster::{Cluster, Link};
use super::{for_seeds, ms, secs};
use crate::{Error, rt};

fn set_links(cluster: &Cluster, link: Link) {
    (0..3).for_each(|member| cluster.set_link(member, link));
}

#[test]
fn loss_is_reported_before_the_lease_can_expire_and_is_final() {
    for link in [Link::Down, Link::Silent] {
        for_seeds(3, || async {
            let cluster = Cluster::new();
            let mut keeper = cluster.client().lease_keep_alive(7).await.expect("renewed");
            rt::sleep(secs(250)).await;
            let renewed_at = cluster.take_arrivals().last().expect("a renewal").at;
            keeper.renewed().await.expect("renewed");
            set_links(&cluster, link);
            let why = rt::timeout(secs(700), keeper.renewed()).await.expect("in time");
            assert!(matches!(why, Err(Error::LeaseNotRenewed { id: 7 })), "{why:?}");
            assert!((secs(590)..secs(600) - ms(200)).contains(&renewed_at.elapsed()), "{:?}", renewed_at.elapsed());

            rt::sleep(secs(10)).await;
            set_links(&cluster, Link::Up);
            rt::sleep(secs(300)).await;
            assert!(keeper.lost().now_or_never().is_some() && keeper.remaining().is_zero());
            assert!(cluster.take_arrivals().is_empty(), "a lease without a holder must expire");
        });
    }
}

#[test]
fn lease_outlives_an_outage_if_its_loss_was_not_reported() {
    for_seeds(3, || async {
        let cluster = Cluster::new();
        let keeper = cluster.client().lease_keep_alive(7).await.expect("renewed");
        set_links(&cluster, Link::Down);
        rt::sleep(secs(700)).await;
        assert!(keeper.remaining().is_zero());
        set_links(&cluster, Link::Up);
        rt::sleep(secs(10)).await;
        assert!(keeper.lost().now_or_never().is_none() && keeper.remaining() > secs(500));
    });
}
