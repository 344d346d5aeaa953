//! The API with which agents report what they see in their databases, and operators move one.

use std::sync::Arc;

use accede_core::{Command, DatabaseId, Place, Resource, limits::MAX_TEXT_BYTES};
use accede_proto::v1::{
    DatabaseReport, DatabaseVerdict, Empty, LockoutReport, LockoutVerdict, MoveDatabaseRequest,
    Refusal, databases_server::Databases, lockouts_server::Lockouts, refusal::Code,
};
use tonic::{Request, Response, Status};

use super::{names, refused};
use crate::{
    access::Caller,
    context::ServerContext,
    databases::REWOUND,
    wire::{
        convert::{self, Checked},
        refusal,
    },
};

pub(super) struct DatabasesService(pub(super) Arc<ServerContext>);

#[tonic::async_trait]
impl Databases for DatabasesService {
    async fn report(
        &self,
        request: Request<DatabaseReport>,
    ) -> Result<Response<DatabaseVerdict>, Status> {
        let verdict = match Caller::of(&request).serves(&request.get_ref().resource) {
            Ok(()) => self.verdict(request.get_ref()).await.map_err(refused)?,
            Err(refusal) => DatabaseVerdict {
                refusal: Some(*refusal),
                position: None,
            },
        };
        if verdict.refusal.is_none() {
            let resource = &request.get_ref().resource;
            self.0.processes.note_replication(&request, resource);
        }
        Ok(Response::new(verdict))
    }

    async fn r#move(
        &self,
        request: Request<MoveDatabaseRequest>,
    ) -> Result<Response<Empty>, Status> {
        self.move_database(request.into_inner())
            .await
            .map_err(refused)?;
        Ok(Response::new(Empty {}))
    }
}

#[tonic::async_trait]
impl Lockouts for DatabasesService {
    async fn report(
        &self,
        request: Request<LockoutReport>,
    ) -> Result<Response<LockoutVerdict>, Status> {
        let report = request.get_ref();
        Caller::of(&request)
            .serves(&report.resource)
            .map_err(refused)?;
        let may_follow = self.may_follow(report).map_err(refused)?;
        Ok(Response::new(LockoutVerdict { may_follow }))
    }
}

/// Reads the name and the id of the database that a report is about.
fn database_of(resource: &str, id: &[u8]) -> Checked<(Resource, DatabaseId)> {
    let resource = convert::resource(resource)?;
    let database = convert::database_id(id, &resource)?;
    let database = database.ok_or_else(|| refusal::invalid("the database id is missing"))?;
    Ok((resource, database))
}

impl DatabasesService {
    fn may_follow(&self, report: &LockoutReport) -> Checked<bool> {
        let context = &*self.0;
        names::require_leader(context)?;
        let database = database_of(&report.resource, &report.database_id)?;
        convert::at_most(
            "the address (in bytes)",
            report.address.len(),
            MAX_TEXT_BYTES,
        )?;
        let state = context.state.read();
        Ok(context.databases.judge_lockout(&state, database, report))
    }

    async fn verdict(&self, report: &DatabaseReport) -> Checked<DatabaseVerdict> {
        let context = &*self.0;
        names::require_leader(context)?;
        convert::cluster(&report.cluster_id, &context.cluster)?;
        let (resource, database) = database_of(&report.resource, &report.database_id)?;
        if let Some(seen) = &report.position
            && let Some(epoch) = context.databases.is_behind(context, seen)
        {
            self.log(Command::NoteRewind(epoch)).await?;
            if context.state.read().is_rewound() {
                context.queue.set_rewound(true);
                context.orders.clear();
                context.callbacks.clear();
                tracing::error!(%resource, "{REWOUND}");
            }
        }
        let refusal = self.admit(&resource, database, report).await?;
        if refusal.is_none() {
            context.databases.note_orphans(resource, report);
        }
        let position = context.databases.position(context);
        Ok(DatabaseVerdict { refusal, position })
    }

    /// Logs what has changed about the database's place, and returns the refusal for a copy.
    async fn admit(
        &self,
        resource: &Resource,
        database: DatabaseId,
        report: &DatabaseReport,
    ) -> Checked<Option<Refusal>> {
        let (context, Some(seen)) = (&*self.0, &report.place) else {
            return Ok(None);
        };
        for text in [&seen.address, &seen.instance, &seen.origin, &seen.server] {
            convert::at_most("a database's place (in bytes)", text.len(), MAX_TEXT_BYTES)?;
        }
        let _names = context.names.lock().await;
        let (changed, refusal) =
            (context.databases).judge(&context.state.read(), (resource, database), seen, report);
        if let Some(place) = changed {
            self.log(Command::PlaceDatabase(database, place.into()))
                .await?;
        }
        Ok(refusal)
    }

    async fn move_database(&self, request: MoveDatabaseRequest) -> Checked<()> {
        let MoveDatabaseRequest {
            resource,
            address,
            by,
        } = request;
        let context = &*self.0;
        names::require_leader(context)?;
        convert::at_most("the address (in bytes)", address.len(), MAX_TEXT_BYTES)?;
        let Some((_, Some(database))) =
            names::binding_of(&context.state.read(), &convert::resource(&resource)?)
        else {
            let text = format!(
                "there is no database named {resource:?}; `accede resource list` shows all names"
            );
            return Err(refusal::new(Code::ResourceUnknown, text).into());
        };
        if !context.databases.falls_silent(database).await {
            let text = format!(
                "agents still see {resource:?} running where it was, so nothing was changed; stop \
                 them or the old server first"
            );
            return Err(refusal::new(Code::ResourceMismatch, text).into());
        }
        // Only now, because reports need this lock too.
        let _names = context.names.lock().await;
        tracing::info!(resource, address, by, "an operator moves a database");
        let place = Place {
            addresses: vec![address],
            ..Place::default()
        };
        self.log(Command::PlaceDatabase(database, place.into()))
            .await
    }

    async fn log(&self, command: Command) -> Checked<()> {
        self.0
            .execute_with(command, (None, None), names::done)
            .await
    }
}
