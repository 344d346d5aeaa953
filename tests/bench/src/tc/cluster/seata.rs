//! The store against Seata on the same PostgreSQL.

use std::path::Path;

use super::{Bench, Log, load::steady};
use crate::{compat::seata_on_store::Seata, coordinator::Coordinator, report::progress};

impl Bench<'_> {
    pub(super) async fn against_seata(&mut self, libraries: &Path) -> anyhow::Result<()> {
        let (seata, time) = (Seata::start(libraries, &self.store).await?, self.time());
        for &in_flight in &self.options.in_flight {
            let (load, mut rounds) = (format!("{in_flight} in flight"), Vec::new());
            for round in 1..=self.options.rounds {
                let measure = async |all: &[Coordinator]| steady(all, in_flight, time).await;
                let own = self.once(Log::Store, self.accede, measure).await?[0].1;
                let (finished, answered) = seata.rates(in_flight.try_into()?, time).await?;
                progress(format!(
                    "{load}, round {round}: Accede {own:.0}/s, Seata {finished:.0}/s"
                ));
                rounds.push([
                    ("Seata's transactions/s", finished),
                    ("Seata's without phase two", answered),
                    ("ratio to Seata", own / finished),
                    ("ratio to Seata without its phase two", own / answered),
                ]);
            }
            for (at, (name, _)) in rounds[0].iter().enumerate() {
                let values = rounds.iter().map(|round| round[at].1);
                self.note(format!("{load}: {name}"), Log::Store, values);
            }
        }
        seata.stop().await
    }
}
