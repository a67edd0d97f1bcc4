//! Counts what the expressions of a query compute before its task yields (P5).
//!
//! The work of an operator is counted in rows. But an expression may take milliseconds for one row, and a query may have
//! hundreds of them. So their units ([`nodedb_types::budget`]) are counted too. The count belongs to the worker's thread.

use std::cell::Cell;

use futures::FutureExt;

/// The units after which a query yields. A slow expression counts as a quarter of them.
const UNITS_PER_TURN: usize = 1 << 14;

thread_local! {
    /// The units since the running poll of a query began.
    static UNITS: Cell<usize> = const { Cell::new(0) };
}

/// Awaits the operators of a query. Each poll is a new turn.
pub(super) fn counted<F: Future + Unpin>(mut work: F) -> impl Future<Output = F::Output> {
    std::future::poll_fn(move |context| {
        UNITS.set(0);
        work.poll_unpin(context)
    })
}

pub(super) fn add(units: usize) {
    UNITS.set(UNITS.get().saturating_add(units));
}

/// Whether the query must yield before it computes more. The caller must run inside [`counted`].
pub(super) fn is_spent() -> bool {
    UNITS.get() >= UNITS_PER_TURN
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::task::{Context, Poll, Waker};

    use futures::future::{LocalBoxFuture, join_all};
    use nodedb_bridge::budget::account::MemoryAccount;
    use nodedb_bridge::op::seek::{Seek, SeekRows};
    use nodedb_bridge::plan::SetQuery;
    use nodedb_bridge::reply::ReplyReader;
    use nodedb_planner::plan::small::Mode;
    use nodedb_planner::small::Request;
    use nodedb_types::{Result, budget};

    use super::*;
    use crate::run::small::{Host, Run, SmallContext, attempt};

    /// A worker that can only yield.
    struct Yielding;

    impl Host for Yielding {
        fn send(&self, _: Request) -> LocalBoxFuture<'_, Vec<ReplyReader>> {
            unreachable!("nothing is read")
        }

        fn send_ranked(&self, _: Arc<SetQuery>) -> LocalBoxFuture<'_, Result<Vec<ReplyReader>>> {
            unreachable!("nothing is read")
        }

        fn seek<'a>(
            &'a self,
            _: Arc<Seek>,
            _: &'a mut dyn FnMut(&SeekRows),
        ) -> LocalBoxFuture<'a, Result<bool>> {
            unreachable!("nothing is read")
        }

        fn cores(&self) -> u16 {
            1
        }

        fn yield_now(&self) -> LocalBoxFuture<'_, ()> {
            let mut is_first = true;
            Box::pin(std::future::poll_fn(move |_| {
                if std::mem::take(&mut is_first) {
                    Poll::Pending
                } else {
                    Poll::Ready(())
                }
            }))
        }
    }

    #[test]
    fn slow_expressions_of_all_branches_share_a_turn() {
        const UNITS_EACH: usize = 3000;
        let account = Arc::new(MemoryAccount::new(1 << 20));
        let context = SmallContext {
            host: &Yielding,
            account: &account,
            mode: Mode::Auto,
            foreign_keys_hold: false,
            reports: None,
        };
        let (run, computed) = (&Run::new(&context), &Cell::new(0_usize));
        let branch = |_| async move {
            for _ in 0..10 {
                assert!(run.worked(1).await.is_ok());
                let done = attempt(|| {
                    budget::spend(UNITS_EACH);
                    Ok(())
                });
                assert!(done.is_ok());
                computed.set(computed.get() + 1);
            }
        };
        let mut all = counted(join_all((0..8).map(branch)).boxed_local()).boxed_local();
        let (mut polling, mut is_done) = (Context::from_waker(Waker::noop()), false);
        while !is_done {
            is_done = all.poll_unpin(&mut polling).is_ready();
            assert!(computed.take() <= UNITS_PER_TURN.div_ceil(UNITS_EACH));
        }
    }
}
