//! Determines whether every commit waits for a replica.

use accede_connect::semi_sync;
use accede_log::rows::StoreError;

use crate::mysql::Variables;
use crate::statements::Session;

pub(crate) async fn why_asynchronous(session: &mut Session) -> Result<Option<String>, StoreError> {
    if !session.is_postgres() {
        let variables =
            Variables::read(&mut session.connection, semi_sync::VARIABLES.to_owned()).await?;
        return Ok(semi_sync::why_asynchronous(|name| variables.get(name)));
    }
    // Each write raises `synchronous_commit` itself.
    let names = session.text("SHOW synchronous_standby_names").await?;
    let why = "synchronous_standby_names is empty; name a replica there";
    Ok(names.is_empty().then(|| why.to_owned()))
}
