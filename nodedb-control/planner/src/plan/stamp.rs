//! Tells when the statistics that a cached plan was made from have changed much.

use nodedb_expr::expr::Expr;
use nodedb_expr::rel::Rel;
use nodedb_expr::statistics::ScanStatistics;

/// The versions of the statistics of a query's tables at one time.
#[derive(Default)]
pub(crate) struct Stamp(Vec<(ScanStatistics, (u64, u32))>);

impl Stamp {
    pub(crate) fn of(rel: &Rel) -> Stamp {
        let mut stamp = Stamp::default();
        stamp.add(rel);
        stamp
    }

    fn add(&mut self, rel: &Rel) {
        if let Rel::Scan(scan) = rel {
            let own = scan.hints.statistics.iter();
            self.0.extend(own.map(|own| (own.clone(), own.version())));
        }
        rel.inputs().into_iter().for_each(|input| self.add(input));
        for e in rel.expressions() {
            e.visit(&mut |part| {
                if let Expr::Subquery(subquery) = part {
                    self.add(&subquery.rel);
                }
            });
        }
    }

    /// Whether no table's statistics have changed much since this stamp was taken.
    pub(crate) fn is_current(&self) -> bool {
        self.0
            .iter()
            .all(|(own, version)| own.version() == *version)
    }
}
