import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:net";
import { test } from "node:test";
import { promisify } from "node:util";

import {
  currentXid,
  instrumentMysql2,
  local,
  publish,
  record,
  retry,
  transaction,
  withoutXid,
} from "accede";
import mysql from "mysql2";
import promised from "mysql2/promise";

import {
  awaitEmails,
  checkCommitAndRollback,
  checkXids,
  deadlock,
  DIRECT,
  direct,
  emails,
  insert,
  locally,
  newPool,
  PROXY,
  rows,
  visit,
} from "./mysql.js";
import {
  CONNECTION_FAILED,
  detached,
  eventually,
  gate,
  rolledBack,
  STILL_OPEN,
  STILL_RUNNING,
} from "./support.js";

const INSERT = "INSERT INTO buyer (email) VALUES (?)";
const SHOW = { sql: "SHOW accede.xid", rowsAsArray: true };

function newConnection(t, options) {
  const connection = instrumentMysql2(mysql.createConnection({ uri: PROXY, ...options }));
  t.after(() => connection.destroy());
  return connection;
}

/** Each statement is sent from the callback of the one before, as in an application without promises. */
function inCallbacks(pool, email, done) {
  pool.getConnection((error, connection) => {
    if (error) return done(error);
    connection.beginTransaction(() => {
      connection.ping(() => {
        connection.execute("SELECT nothing", () => {
          connection.query("SELECT 1").on("end", () => {
            connection.execute(INSERT, [email], (failure) => {
              connection.commit((error) => {
                pool.releaseConnection(connection);
                done(failure ?? error);
              });
            });
          });
        });
      });
    });
  });
}

test("mysql2 commits and rolls back exactly", async (t) => {
  const pool = newPool(t, { namedPlaceholders: true });
  await checkCommitAndRollback(async (email) => {
    const [{ insertId }] = await pool.execute(INSERT, [`${email} new`]);
    const purchases = [1, 2].map((total) => [total, insertId]);
    await pool.query("INSERT INTO purchase (total, buyer_id) VALUES ?", [purchases]);
    await locally(pool, async (connection) => {
      await connection.query("UPDATE buyer SET ? WHERE email = ?", [{ visits: 3 }, email]);
      await connection.execute("DELETE FROM buyer WHERE email = :email", { email });
    });
  });
});

test("callbacks and events keep the XID of their caller, also in the pool's queue", async (t) => {
  const { pool } = newPool(t, { resetOnRelease: true });
  await checkXids([
    promisify((email, done) => inCallbacks(pool, email, done)),
    promisify((email, done) => pool.query("SELECT 1", () => pool.execute(INSERT, [email], done))),
    promisify((email, done) => {
      const stream = pool.query("SELECT 1").stream();
      stream.on("data", () => pool.query(INSERT, [email], done)).on("error", done);
    }),
  ]);
});

test("the pools of a cluster keep XIDs apart, whenever they were added", async (t) => {
  const cluster = promised.createPoolCluster();
  t.after(() => cluster.end());
  cluster.add("early", { uri: PROXY, connectionLimit: 1 });
  instrumentMysql2(cluster).add("late", { uri: PROXY, connectionLimit: 1 });
  await checkXids([
    (email) => cluster.of("*").query(INSERT, [email]),
    (email) => cluster.of("*").execute(INSERT, [email]),
    (email) => locally(cluster, (connection) => connection.query(INSERT, [email])),
  ]);
});

test("tasks that share a connection and a prepared statement keep their XIDs", async (t) => {
  const connection = newConnection(t).promise();
  const prepared = await connection.prepare(INSERT);
  await checkXids([
    (email) => connection.query(INSERT, [email]),
    (email) => connection.execute(INSERT, [email]),
    (email) => prepared.execute([email]),
  ]);
});

test("a connection has the setting of each task, also after a reset or a new user", async (t) => {
  const connection = newConnection(t).promise();
  const shown = async () => (await connection.query(SHOW))[0][0][0];
  await rolledBack(async (xid) => {
    const all = [shown(), local(shown), shown(), withoutXid(shown), shown()];
    assert.deepEqual(await Promise.all(all), [xid, "local", xid, "", xid]);
    for (const renew of [() => connection.reset(), () => connection.changeUser({})]) {
      await connection.beginTransaction();
      await connection.query(insert(randomUUID()));
      await renew();
      assert.equal(await shown(), xid);
    }
  });
  assert.deepEqual([await detached(shown), await shown()], ["closed", ""]);
});

test("a statement whose XID is refused is not sent, and fails once", async (t) => {
  const connection = newConnection(t);
  const id = randomUUID();
  const errors = [];
  await rolledBack(async () => {
    await connection.promise().beginTransaction();
    await connection.promise().query(insert(`${id} undone`));
    await local(async () => {
      connection.query(insert(`${id} text`), (error) => errors.push(error?.errno));
      connection.execute(INSERT, [`${id} prepared`], (error) => errors.push(error?.errno));
      await assert.rejects(
        connection
          .query(insert(`${id} stream`))
          .stream()
          .toArray(),
      );
    });
    await connection.promise().commit();
    assert.deepEqual([errors, await emails(id)], [[1235, 1235], [`${id} undone`]]);
  });
  await awaitEmails(id, []);
});

test("end waits for the statements before it, and later ones fail", async (t) => {
  const connection = newConnection(t).promise();
  const id = randomUUID();
  await transaction("test", async () => {
    await Promise.all([connection.execute(INSERT, [id]), connection.end()]);
    await assert.rejects(connection.query("SELECT 1"), /closed state/);
  });
  assert.deepEqual(await emails(id), [id]);
});

test("a failed login, a destroyed connection and a timeout leave nothing waiting", async (t) => {
  await transaction("test", async () => {
    const refused = newConnection(t, { uri: PROXY.replace("secret", "wrong") }).promise();
    const [first, second] = await Promise.allSettled([1, 2].map(() => refused.query("SELECT 1")));
    assert.deepEqual([first.reason.errno, second.status], [1045, "rejected"]);

    const slow = newConnection(t).promise();
    await assert.rejects(slow.query({ sql: "SELECT SLEEP(0.2)", timeout: 20 }), /timeout/);
    assert.equal((await slow.query(SHOW))[0][0][0], currentXid());
    const queries = [1, 2].map(() => assert.rejects(slow.query("SELECT SLEEP(1)"), /closed/));
    slow.destroy();
    await Promise.all(queries);
  });
});

test("writes that were lost with an idle connection keep the transaction from committing", async (t) => {
  for (const lose of [
    (connection) => rows("KILL ?", [connection.threadId]),
    (connection) => connection.stream.destroy(new Error("the network is down")),
  ]) {
    const connection = newConnection(t).on("error", () => {});
    const work = async () => {
      await connection.promise().beginTransaction();
      await connection.promise().query(insert(randomUUID()));
      await Promise.all([once(connection, "error"), lose(connection)]);
    };
    await assert.rejects(transaction("test", work), CONNECTION_FAILED);
  }
});

test("an open stream is pending work, and a stream that was read is not", async (t) => {
  const { pool } = newPool(t);
  const digits = "(SELECT 1 UNION SELECT 2 UNION SELECT 3 UNION SELECT 4 UNION SELECT 5)";
  const open = () => pool.query(`SELECT 1 FROM ${digits} a, ${digits} b, ${digits} c`).stream();
  assert.equal((await transaction("test", () => open().toArray())).length, 125);
  let stream;
  const unread = transaction("test", () => once((stream = open()), "readable"));
  await assert.rejects(unread, STILL_RUNNING);
  stream.destroy();
});

test("a write is noticed without BEGIN, after a comment and among several statements", async (t) => {
  const id = randomUUID();
  const scripts = [
    ["SET autocommit = 0", `# why\n${insert(id)}`],
    [`BEGIN; ${insert(id)}; SELECT 1`],
    ["BEGIN", "SAVEPOINT s", `ROLLBACK TO s; ${insert(id)}`],
  ];
  for (const script of scripts) {
    const connection = newConnection(t, { multipleStatements: true }).promise();
    const work = async () => {
      for (const text of script) await connection.query(text);
    };
    await assert.rejects(transaction("test", work), STILL_OPEN);
    await connection.rollback();
  }
  assert.deepEqual(await emails(id), []);
});

test("a connection that is released after a deadlock needs no ROLLBACK", async (t) => {
  const pool = newPool(t, { connectionLimit: 1 });
  const { first, second, isFirstDone, visits } = await deadlock(t);
  await transaction("test", async () => {
    const connection = await pool.getConnection();
    await connection.beginTransaction();
    await connection.query(first);
    isFirstDone();
    await assert.rejects(connection.query(second), { errno: 1213 });
    await assert.rejects(connection.query(first), { errno: 1180 });
    connection.release();
    await pool.query(second);
  });
  assert.deepEqual(await visits(), [0, 1]);
});

test("a COMMIT that is refused after a deadlock ends the local transaction", async (t) => {
  const connection = newConnection(t).promise();
  const { first, second, isFirstDone, visits } = await deadlock(t);
  await transaction("test", async () => {
    await connection.beginTransaction();
    await connection.query(first);
    isFirstDone();
    await assert.rejects(connection.query(second), { errno: 1213 });
    await assert.rejects(connection.commit(), { errno: 1213 });
    await connection.query(second);
  });
  assert.deepEqual(await visits(), [0, 1]);
});

test("a write waits for an undecided row, and builds on its rollback", async (t) => {
  const pool = newPool(t);
  const id = randomUUID();
  await rows(insert(id));
  const add = (onSend) =>
    retry(() => locally(pool, (connection) => Promise.all([connection.query(visit(id)), onSend?.()])));
  for (const enter of [local, (work) => transaction("test", work)]) {
    const [written, sent] = [gate(), gate()];
    const first = rolledBack(() =>
      add()
        .then(written.open)
        .then(() => sent),
    );
    await written;
    // It waits for its turn without a lock, so the database cannot show that it has arrived.
    const second = enter(() => add(sent.open));
    await Promise.all([first, second]);
  }
  assert.deepEqual(await rows("SELECT visits FROM buyer WHERE email = ?", [id]), [{ visits: 2 }]);
});

test("a commit after the global rollback fails, and frees the connection", async (t) => {
  const connection = newConnection(t).promise();
  const id = randomUUID();
  await rolledBack(() => connection.beginTransaction().then(() => connection.query(insert(id))));
  await assert.rejects(connection.commit(), { errno: 1180 });
  await transaction("test", () => connection.query(insert(`${id} next`)));
  assert.deepEqual(await emails(id), [`${id} next`]);
});

test("a message needs a local transaction, and under an XID an instrumented one", async (t) => {
  const id = randomUUID();
  for (const pool of [newPool(t), direct]) {
    const connection = await pool.getConnection();
    await assert.rejects(record(connection, id, "s"), /await beginTransaction first/);
    connection.release();
  }
  assert.equal(await locally(direct, (connection) => record(connection, id, "s")), true);
  const unhooked = () => locally(direct, (connection) => publish(connection, id, ""));
  await assert.rejects(transaction("test", unhooked), /cannot join/);
});

test("--require-transaction refuses a lost XID, but not a message's handler", async (t) => {
  const spare = createServer().listen(0, "127.0.0.1");
  await once(spare, "listening");
  const url = Object.assign(new URL(PROXY), { port: spare.address().port });
  await once(spare.close(), "close");
  const args = ["proxy", DIRECT, "--listen", url.host, "--require-transaction"];
  const proxy = spawn(process.env.ACCEDE_TEST_DAEMON, args, { stdio: "ignore" });
  const pool = newPool(t, { connectionLimit: 1 }, url.href);
  t.after(() => proxy.kill() && once(proxy, "exit"));
  await eventually(() => pool.query("SELECT 1"));

  const id = randomUUID();
  await local(() => pool.query(insert(`${id} local`)));
  await locally(pool, async (connection) => {
    if (await record(connection, id, "s")) await connection.query(insert(`${id} handled`));
  });
  await assert.rejects(pool.query(insert(id)), { errno: 1235 });
  assert.deepEqual(await emails(id), [`${id} handled`, `${id} local`]);
});

test("mysql2 escapes a queued query for the sql_mode in which it runs", async (t) => {
  const connection = newConnection(t).promise();
  const value = String.raw`C:\tea`;
  await connection.connect();
  for (const mode of ["NO_BACKSLASH_ESCAPES", ""]) {
    const [, [[row]]] = await Promise.all([
      connection.query("SET sql_mode = ?", [mode]),
      connection.query("SELECT ? AS value", [value]),
    ]);
    assert.equal(row.value, value);
  }
});
