//! A leadership transfer whose preferred target has just crashed.

use claviger_core::name::NodeId;
use claviger_core::txn::Outcome;
use claviger_ledger::Timings;
use claviger_sim::bare::cluster::Cluster;
use claviger_sim::disk::Honesty;
use claviger_sim::network::Weather;
use claviger_sim::trace::Trace;
use std::sync::Arc;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(10);

async fn to_one_that_has_ended() {
    let trace = Arc::new(Trace::new(1, None));
    let mut cluster = Cluster::new(1, Timings::default(), trace, Weather::FAIR, Honesty::Honest);
    for n in 1..=3 {
        cluster.start(NodeId(n)).await.unwrap();
    }
    assert_eq!(cluster.init().await, Outcome::Accepted(1));
    let old = cluster.leader().unwrap();
    let ledger = cluster.ledger(old).unwrap();
    let checkpoint = |of: NodeId| {
        let ledger = cluster.ledger(of).unwrap();
        cluster.run_on(of, async move { ledger.checkpoint(LIMIT).await })
    };
    assert!(matches!(checkpoint(old).await, Some(Ok(Outcome::Accepted(_)))));
    let matched = ledger.status().matched;
    let survivor = matched.into_iter().filter(|(node, _)| *node != old).max_by_key(|(_, at)| *at).unwrap().0;
    cluster.crash(survivor).await;
    let handed = cluster.run_on(old, async move { ledger.transfer_leader(LIMIT).await }).await;
    assert_eq!(handed, Some(Ok(())));
    let new = cluster.leader().unwrap();
    assert!(new != old && new != survivor, "{new}");
    let ledger = cluster.ledger(new).unwrap();
    let written = cluster.run_on(new, async move { ledger.checkpoint(LIMIT).await }).await;
    assert!(matches!(written, Some(Ok(Outcome::Accepted(_)))), "{written:?}");
}

#[test]
fn another_node_leads_if_the_survivor_has_ended() {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true).build().unwrap().block_on(to_one_that_has_ended());
}
