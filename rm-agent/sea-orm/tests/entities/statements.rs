//! Each kind of statement that SeaORM generates, written without any knowledge of Accede.

use futures_util::{TryStreamExt as _, future::BoxFuture};
use sea_orm::{
    ActiveValue::Set,
    DbBackend, IntoActiveModel as _, IsolationLevel, QueryOrder as _, QuerySelect as _, SqlErr,
    StreamTrait, TransactionSession as _, TransactionTrait,
    entity::prelude::*,
    sea_query::{ExprTrait as _, OnConflict, Query},
};

use crate::model::{author, book, tag};

pub(crate) trait Db:
    ConnectionTrait + StreamTrait + TransactionTrait<Transaction: StreamTrait + Sync> + Send
{
}
impl<C> Db for C where
    C: ConnectionTrait + StreamTrait + TransactionTrait<Transaction: StreamTrait + Sync> + Send
{
}

type Case<C> = for<'a> fn(&'a C) -> BoxFuture<'a, Result<(), DbErr>>;

pub(crate) fn new_author(name: &str) -> author::ActiveModel {
    author::ActiveModel {
        name: Set(name.to_owned()),
        mood: Set(author::Mood::Calm),
        born: Set("1970-01-02T03:04:05".parse().ok()),
        notes: Set(Some(serde_json::json!({"quote": "a \\ \"b\""}))),
        token: Set(Some(Uuid::from_u128(7))),
        ..Default::default()
    }
}

pub(crate) fn new_tag(word: &str) -> tag::ActiveModel {
    tag::ActiveModel {
        book_id: Set(1),
        word: Set(word.to_owned()),
    }
}

async fn ann(db: &impl ConnectionTrait) -> Result<author::Model, DbErr> {
    Ok(author::Entity::find_by_id(1)
        .one(db)
        .await?
        .expect("she is there"))
}

macro_rules! cases {
    ($db:ident: $($name:literal => $body:block)*) => {
        /// Returns all cases. Each case changes the tables.
        pub(crate) fn all<C: Db>() -> Vec<(&'static str, Case<C>)> {
            vec![$(($name, |$db| Box::pin(async move { $body; Ok(()) }))),*]
        }
    };
}

cases! { db:
    "insert" => {
        let bob = new_author("bob").insert(db).await?;
        assert_eq!(author::Entity::find_by_id(bob.id).one(db).await?, Some(bob));
    }
    "insert for the last id" => {
        let id = author::Entity::insert(new_author("cyd")).exec(db).await?.last_insert_id;
        assert_eq!(author::Entity::find_by_id(id).one(db).await?.expect("inserted").name, "cyd");
    }
    "insert many" => {
        author::Entity::insert_many(["dan", "eve"].map(new_author)).exec(db).await?;
    }
    "insert with a composite key" => {
        assert_eq!(new_tag("new").insert(db).await?.word, "new");
    }
    "insert or do nothing" => {
        let tags = tag::Entity::insert_many(["old", "newer"].map(new_tag));
        tags.on_conflict_do_nothing().exec_without_returning(db).await?;
    }
    "upsert" => {
        let mut wild = new_author("ann");
        wild.mood = Set(author::Mood::Wild);
        let update = OnConflict::column(author::Column::Name).update_column(author::Column::Mood).to_owned();
        author::Entity::insert_many([wild, new_author("fay")]).on_conflict(update).exec(db).await?;
    }
    "insert from a select" => {
        let ids = Query::select().column(author::Column::Id).expr(Expr::val(5)).from(author::Entity).to_owned();
        let mut insert = Query::insert();
        insert.into_table(book::Entity).columns([book::Column::AuthorId, book::Column::Copies]);
        db.execute(insert.select_from(ids).expect("two columns")).await?;
    }
    "update" => {
        let mut ann = ann(db).await?.into_active_model();
        (ann.mood, ann.notes, ann.token) = (Set(author::Mood::Wild), Set(None), Set(Some(Uuid::max())));
        assert_eq!(ann.update(db).await?.mood, author::Mood::Wild);
    }
    "save all columns" => {
        let mut ann = ann(db).await?.into_active_model().reset_all();
        ann.name = Set("anna".to_owned());
        ann.save(db).await?;
    }
    "update many" => {
        let more = Expr::col(book::Column::Copies).add(1);
        let of_ann = Query::select().column(author::Column::Id).from(author::Entity).to_owned();
        let update = book::Entity::update_many().col_expr(book::Column::Copies, more);
        let update = update.filter(book::Column::AuthorId.in_subquery(of_ann));
        assert_eq!(update.exec(db).await?.rows_affected, 2);
    }
    "update and delete with returning" => {
        let update = book::Entity::update_many().col_expr(book::Column::Copies, Expr::val(0));
        if ConnectionTrait::get_database_backend(db) == DbBackend::MySql {
            update.exec(db).await?;
        } else {
            assert_eq!(update.exec_with_returning(db).await?.len(), 2);
            assert_eq!(tag::Entity::delete_many().exec_with_returning(db).await?.len(), 1);
        }
    }
    "delete with a cascade" => {
        assert_eq!(ann(db).await?.delete(db).await?.rows_affected, 1);
        assert_eq!(book::Entity::find().count(db).await?, 0);
    }
    "delete by a composite key" => {
        tag::Entity::delete_by_id((1, "old".to_owned())).exec(db).await?;
    }
    "delete many" => {
        book::Entity::delete_many().filter(book::Column::Id.is_in([1, 2, 3])).exec(db).await?;
    }
    "relations" => {
        let pairs = author::Entity::find().find_with_related(book::Entity).all(db).await?;
        assert_eq!((pairs[0].1.len(), pairs[0].0.find_related(book::Entity).count(db).await?), (2, 2));
        let mut ann = author::Entity::load().with(book::Entity).one(db).await?.expect("loaded").into_active_model();
        ann.books.push(book::ActiveModel::builder().set_copies(9));
        ann.save(db).await?;
    }
    "a locking read" => {
        let tx = db.begin_with_config(Some(IsolationLevel::RepeatableRead), None).await?;
        let found = book::Entity::find_by_id(1).lock_exclusive().one(&tx).await?;
        let mut book = found.expect("there").into_active_model();
        book.copies = Set(8);
        book.update(&tx).await?;
        tx.commit().await?;
    }
    "streams" => {
        let books = || book::Entity::find().order_by_asc(book::Column::Id);
        assert_eq!(books().stream(db).await?.try_collect::<Vec<_>>().await?.len(), 2);
        let tx = db.begin().await?;
        new_tag("streamed").insert(&tx).await?;
        // The stream is dropped before its end.
        let first = books().stream(&tx).await?.try_next().await?;
        first.expect("a book").delete(&tx).await?;
        tx.commit().await?;
    }
    "nested transactions" => {
        let tx = db.begin().await?;
        let dropped = tx.begin().await?;
        new_tag("dropped").insert(&dropped).await?;
        drop(dropped);
        let failed = tx.transaction(|nested| Box::pin(async move {
            new_tag("failed").insert(nested).await?;
            let duplicate = new_author("ann").insert(nested).await.expect_err("a duplicate");
            assert!(matches!(duplicate.sql_err(), Some(SqlErr::UniqueConstraintViolation(_))));
            Err::<(), _>(duplicate)
        }));
        failed.await.expect_err("it has failed");
        let kept = tx.begin().await?;
        new_tag("kept").insert(&kept).await?;
        kept.commit().await?;
        tx.commit().await?;
        let words = tag::Entity::find().order_by_asc(tag::Column::Word).all(db).await?;
        assert_eq!(Vec::from_iter(words.iter().map(|tag| &tag.word)), ["kept", "old"]);
    }
    "raw SQL" => {
        db.execute_unprepared("UPDATE book SET copies = 7").await?;
    }
}
