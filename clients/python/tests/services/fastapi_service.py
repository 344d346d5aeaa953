"""The scenarios' service, in FastAPI with SQLAlchemy's asyncio sessions."""

import asyncio
import contextvars
import json
from contextlib import asynccontextmanager, nullcontext, suppress
from typing import Annotated

import httpx
import uvicorn
from fastapi import Depends, FastAPI, Query, Request
from fastapi.responses import JSONResponse, StreamingResponse
from sqlalchemy import func, make_url, select, text
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column
from steps import (
    ACTIONS,
    ADD,
    BALANCE,
    DATABASE_URL,
    PORT,
    VERIFIER,
    ForgivenError,
    define_actions,
    error_name,
    filler,
    redirect_headers,
    report_async,
    saga_steps,
)

import accede.asgi
import accede.httpx
import accede.sqlalchemy

engine = create_async_engine(
    make_url(DATABASE_URL).set(drivername="postgresql+asyncpg"),
)
accede.sqlalchemy.install(engine)
Session = async_sessionmaker(engine)
http = accede.httpx.install(
    httpx.AsyncClient(trust_env=False, timeout=60, follow_redirects=True), allow=[404]
)
plain_http = httpx.AsyncClient(trust_env=False, timeout=60)
late_tasks = set()


async def balance():
    async with Session() as session:
        return await session.scalar(text(BALANCE))


async def run_action(call, value):
    return await (balance() if value == "balance" else report_async("run", call, value))


actions = define_actions(run_action, report_async)

app = FastAPI()
app.mount("/accede", ACTIONS.asgi())
app.add_middleware(accede.asgi.XidMiddleware)


class Base(DeclarativeBase):
    pass


class Entry(Base):
    __tablename__ = "entry"
    id: Mapped[str] = mapped_column(primary_key=True)


async def get_session():
    async with Session() as session, session.begin():
        yield session


SessionDep = Annotated[AsyncSession, Depends(get_session)]


async def save(id_):
    async with Session.begin() as session:
        session.add(Entry(id=id_))


@app.get("/health")
async def health():
    pass


@app.post("/take")
async def take(id: str, session: SessionDep):
    session.add(Entry(id=id))


@app.post("/order")
@accede.transaction("order")
async def order(id: str, url: str, session: SessionDep):
    session.add(Entry(id=id))
    await http.post(url, json=[])


@app.post("/hook")
async def hook(id: str, session: SessionDep):
    session.add(Entry(id=id))
    accede.after_commit(lambda: save(f"{id}-hook"))


@app.post("/stream")
async def stream(id: str, size: Annotated[int, Query(alias="bytes")]):
    async def body():
        for chunk in filler(size):
            yield chunk
        await save(id)
        yield b"done"

    return StreamingResponse(body())


@app.post("/decline")
@accede.transaction("decline")
async def decline(id: str | None = None):
    if id:
        await save(id)
    return JSONResponse({}, 402)


@app.post("/forgiven")
async def forgiven(id: str | None = None):
    if id:
        await save(id)
    raise ForgivenError


@app.exception_handler(ForgivenError)
async def forgive(request: Request, error: ForgivenError):
    return JSONResponse({"code": 500})


@app.get("/run")
@app.post("/run")
@app.put("/run")
async def run(request: Request):
    steps = Steps(request)
    try:
        await steps.run(json.loads(request.query_params.get("steps") or await request.body()))
    except Exception as error:
        return JSONResponse({"notes": steps.notes, "error": error_name(error)}, 500)
    finally:
        for session in steps.left_open:
            with suppress(Exception):
                await session.commit()
            await session.close()
    return JSONResponse({"notes": steps.notes}, steps.status, redirect_headers(steps.status))


class Steps:
    def __init__(self, request):
        self.request, self.notes, self.left_open = request, [], []
        self.status = 200
        self.enclosing = None
        """The session of the enclosing `atomic`."""

    @asynccontextmanager
    async def session(self):
        if self.enclosing:
            yield self.enclosing
            await self.enclosing.flush()
        else:
            async with Session.begin() as session:
                yield session

    async def run(self, steps):
        for name, *arguments in steps:
            await getattr(self, name)(*arguments)

    async def write(self, id_):
        async with self.session() as session:
            session.add(Entry(id=id_))

    async def add(self, id_, amount):
        async with engine.begin() as connection:
            statement = text(ADD.format(amount=":amount", id=":id"))
            await connection.execute(statement, {"amount": amount, "id": id_})

    async def balance(self):
        self.notes.append(await balance())

    async def count(self, id_):
        async with nullcontext(self.enclosing) if self.enclosing else Session() as session:
            self.notes.append("1" if await session.get(Entry, id_) else "0")

    async def pending(self, id_):
        self.left_open.append(session := Session())
        await session.execute(select(func.add_entry(id_)))

    async def publish(self, id_):
        async with Session.begin() as session:
            await accede.sqlalchemy.publish_async(session, "entry.saved", id_)

    async def receive(self, id_):
        headers, body = self.request.headers, await self.request.body()
        async with Session.begin() as session:
            message = await accede.sqlalchemy.receive_async(
                session, VERIFIER, "scenarios", headers, body
            )
            if message:
                session.add(Entry(id=id_))
        self.notes.append("received" if message else "duplicate")

    async def call(self, url, steps, method="POST"):
        given = {"params": {"steps": json.dumps(steps)}} if method == "GET" else {"json": steps}
        response = await http.request(method, url, **given)
        if response.status_code != 404:
            response.raise_for_status()

    async def put(self, url, steps):
        await self.call(url, steps, "PUT")

    async def get(self, url, steps):
        await self.call(url, steps, "GET")

    async def plain(self, url, steps):
        await plain_http.post(url, json=steps)

    async def atomic(self, steps):
        if self.enclosing:
            async with self.enclosing.begin_nested():
                await self.run(steps)
            return
        try:
            async with Session.begin() as self.enclosing:
                await self.run(steps)
        finally:
            self.enclosing = None

    async def respond(self, status):
        self.status = status

    async def after_commit(self, id_):
        accede.after_commit(lambda: save(id_))

    async def after_rollback(self, id_):
        accede.after_rollback(lambda: save(id_))

    async def outcome(self, xid):
        self.notes.append((await asyncio.to_thread(accede.outcome, xid)).name)

    async def roll_back_only(self):
        accede.roll_back_only("asked")

    async def safe_to_repeat(self):
        accede.safe_to_repeat()

    async def fail(self):
        raise RuntimeError("asked to fail")

    @accede.transaction("scenario", timeout=30)
    async def transaction(self, steps):
        await self.run(steps)

    @accede.transaction("scenario", timeout=30, retries=2)
    async def transaction_with_retries(self, steps):
        await self.run(steps)

    async def keyed(self, key, request, result, steps):
        @accede.transaction("scenario", timeout=30, key=key, request=request)
        async def run():
            await self.run(steps)
            return result

        self.notes.append(await run())

    async def act(self, name, value):
        self.notes.append(await actions[name](value))

    async def saga(self, plan):
        steps = saga_steps(actions["book"], plan)
        results = await accede.run_saga_async("scenario", steps)
        self.notes += [results[step.name] for step in steps]

    async def lock(self, name, options, steps):
        async with accede.lock(name, **options) as held:
            self.notes.append(str(held.token))
            await self.run(steps)

    async def sql(self, statement):
        async with self.session() as session:
            await (await session.connection()).exec_driver_sql(statement)

    @accede.local
    async def local(self, steps):
        await self.run(steps)

    async def retry(self, steps):
        await accede.retry(lambda: self.run(steps))

    async def catch(self, steps):
        try:
            await self.run(steps)
        except Exception as error:
            self.notes.append(error_name(error))

    async def later(self, url, steps):
        async def work():
            await plain_http.post(url, json={})
            own, failure = Steps(self.request), {}
            try:
                await own.run(steps)
            except Exception as error:
                failure = {"error": error_name(error)}
            await plain_http.post(url, json={"notes": own.notes, **failure})

        late_tasks.add(task := asyncio.create_task(work()))
        task.add_done_callback(late_tasks.discard)

    async def after_block(self, xid, steps):
        with accede.use_xid(xid):
            task = asyncio.create_task(self.run(steps))
        await task

    async def lose(self, steps):
        await asyncio.create_task(self.run(steps), context=contextvars.Context())


if __name__ == "__main__":
    uvicorn.run(app, host="127.0.0.1", port=PORT, log_level="warning")
