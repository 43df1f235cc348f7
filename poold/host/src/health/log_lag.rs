//! The leader's task that reports hosts which don't follow the Raft log.

use pool_state::{command::HostCommand, state::Impairment};
use poold_core::{clock::boottime, context::NodeContext, polling};
use std::collections::BTreeMap;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);

/// Lag at which a host is reported. The report ends once its lag is below [`CAUGHT_UP`].
const LAG_MAX: Duration = Duration::from_secs(10);
const CAUGHT_UP: Duration = Duration::from_secs(3);

/// Runs until the node stops.
pub async fn run(context: NodeContext) {
    let work = async {
        loop {
            context.consensus.elected().await;
            let term = context.consensus.term();
            tokio::select! {
                () = context.consensus.deposed(term) => {}
                () = watch(&context, term) => {}
            }
        }
    };
    context.shutdown.run_until_cancelled(work).await;
}

async fn watch(context: &NodeContext, term: u64) {
    // For each host, a committed index and the time since which the host is expected to confirm it.
    let mut expected = BTreeMap::new();
    loop {
        polling::next(INTERVAL).await;
        let state = context.consensus.local();
        let earlier = std::mem::take(&mut expected);
        if !context.consensus.may_accept() {
            continue;
        }
        for host in state.members().map(|it| it.id).filter(|it| state.is_responsive(*it)) {
            let next = (state.revision, boottime());
            let (index, since) = earlier.get(&host).copied().unwrap_or(next);
            let (follows, lag) = (context.consensus.has_confirmed(host, index, since), boottime() - since);
            expected.insert(host, if follows { next } else { (index, since) });
            let impairment = Impairment::LogLags;
            let was_present = state.is_impaired(host, impairment);
            let is_present =
                if was_present { !follows || lag >= CAUGHT_UP } else { !follows && lag >= LAG_MAX };
            if is_present != was_present {
                context
                    .report_as_leader(
                        term,
                        HostCommand::SetImpairment { host, impairment, is_present }.into(),
                    )
                    .await;
            }
        }
    }
}
