import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import accede.Actions;
import accede.Outcome;
import accede.Xid;
import accede.XidClientInterceptor;
import accede.XidContext;
import accede.XidServerInterceptor;
import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientInterceptor;
import io.grpc.ClientInterceptors;
import io.grpc.Context;
import io.grpc.ForwardingServerCall.SimpleForwardingServerCall;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.MethodDescriptor.MethodType;
import io.grpc.Server;
import io.grpc.ServerCall;
import io.grpc.ServerCallHandler;
import io.grpc.ServerInterceptor;
import io.grpc.ServerInterceptors;
import io.grpc.ServerServiceDefinition;
import io.grpc.Status;
import io.grpc.StatusRuntimeException;
import io.grpc.netty.shaded.io.grpc.netty.NettyChannelBuilder;
import io.grpc.netty.shaded.io.grpc.netty.NettyServerBuilder;
import io.grpc.stub.ClientCalls;
import io.grpc.stub.MetadataUtils;
import io.grpc.stub.ServerCallStreamObserver;
import io.grpc.stub.ServerCalls;
import io.grpc.stub.StreamObserver;
import java.io.ByteArrayInputStream;
import java.io.InputStream;
import java.net.InetSocketAddress;
import java.nio.charset.StandardCharsets;
import java.sql.SQLException;
import java.util.List;
import java.util.Map;
import java.util.Scanner;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicReference;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class GrpcTest {
    private static final MethodDescriptor.Marshaller<String> TEXT = new MethodDescriptor.Marshaller<>() {
        @Override
        public InputStream stream(String value) {
            return new ByteArrayInputStream(value.getBytes(StandardCharsets.UTF_8));
        }

        @Override
        public String parse(InputStream stream) {
            return new Scanner(stream, StandardCharsets.UTF_8).nextLine();
        }
    };
    private static final MethodDescriptor<String, String> UNARY = method("Take", MethodType.UNARY);
    private static final MethodDescriptor<String, String> STREAM = method("Watch", MethodType.SERVER_STREAMING);
    private static final ClientInterceptor STRICT = XidClientInterceptor.strict(Status.Code.NOT_FOUND);

    private final Customers rows = new Customers(2, false);
    private Server server;
    private ManagedChannel channel;

    private interface Handler {
        void handle(String request, StreamObserver<String> response) throws Exception;
    }

    private static MethodDescriptor<String, String> method(String name, MethodType type) {
        return MethodDescriptor.newBuilder(TEXT, TEXT).setFullMethodName("Stock/" + name).setType(type).build();
    }

    private void serve(ServerInterceptor interceptor, Handler handler) throws Exception {
        serve(List.of(interceptor), false, handler);
    }

    /** Takes the interceptors from the outermost. The channel repeats a call to Stock/Take after DATA_LOSS. */
    private void serve(List<ServerInterceptor> interceptors, boolean isOnEventLoop, Handler handler) throws Exception {
        ServerCalls.ServerStreamingMethod<String, String> method = (request, response) -> {
            try {
                handler.handle(request, response);
            } catch (Exception error) {
                throw new IllegalStateException(error);
            }
        };
        var service = ServerServiceDefinition.builder("Stock")
                .addMethod(UNARY, ServerCalls.asyncUnaryCall(method::invoke))
                .addMethod(STREAM, ServerCalls.asyncServerStreamingCall(method)).build();
        var builder = NettyServerBuilder.forAddress(new InetSocketAddress("127.0.0.1", 0))
                .addService(ServerInterceptors.interceptForward(service, interceptors));
        server = (isOnEventLoop ? builder.directExecutor() : builder).build().start();
        var retries = Map.of("name", List.of(Map.of("service", "Stock", "method", "Take")), "retryPolicy", Map.of(
                "maxAttempts", 2.0, "initialBackoff", "0.01s", "maxBackoff", "0.01s", "backoffMultiplier", 1.0,
                "retryableStatusCodes", List.of("DATA_LOSS")));
        channel = NettyChannelBuilder.forAddress(new InetSocketAddress("127.0.0.1", server.getPort()))
                .defaultServiceConfig(Map.of("methodConfig", List.of(retries))).usePlaintext().build();
    }

    @AfterEach
    void stop() {
        channel.shutdownNow();
        server.shutdownNow();
        rows.close();
    }

    private Channel through(ClientInterceptor interceptor) {
        return ClientInterceptors.intercept(channel, interceptor);
    }

    private String call(ClientInterceptor interceptor, String request) {
        return ClientCalls.blockingUnaryCall(through(interceptor), UNARY, CallOptions.DEFAULT, request);
    }

    private Status failure(ClientInterceptor interceptor, String request) {
        return assertThrows(StatusRuntimeException.class, () -> call(interceptor, request)).getStatus();
    }

    private static void respond(StreamObserver<String> response, String text) {
        response.onNext(text);
        response.onCompleted();
    }

    @Test
    void writesAfterTheResponseFollowTheDecision() throws Exception {
        serve(new XidServerInterceptor().localByDefault(), (name, response) -> {
            respond(response, XidContext.outgoingHeaders().getOrDefault(Xid.DEADLINE_HEADER, "none"));
            rows.insert(name);
        });
        Support.rollBack(() -> call(STRICT, "undone"));
        assertTrue(Long.parseLong(Support.ACCEDE.transaction("calls", () -> call(STRICT, "kept"))) <= 60_000);
        rows.expect("kept");
    }

    @Test
    void retriesRepeatATransactionAfterAConflictInItsCallAndNoOtherError() throws Exception {
        serve(new XidServerInterceptor(), (error, response) -> {
            try (var connection = rows.source.getConnection()) {
                connection.createStatement().execute("DO $$ BEGIN RAISE " + error + "; END $$");
            } catch (SQLException failure) {
                response.onError(Status.INTERNAL.asException());
            }
        });
        for (ClientInterceptor client : List.of(STRICT, XidClientInterceptor.lenient())) {
            var errors = new LinkedBlockingQueue<>(List.of("serialization_failure", "check_violation", "unreached"));
            assertThrows(StatusRuntimeException.class,
                    () -> Support.ACCEDE.withRetries(2).transaction("calls", () -> call(client, errors.remove())));
            assertEquals(List.of("unreached"), List.copyOf(errors));
        }
    }

    @Test
    void callWithoutAnXidIsLocalOnRequest() throws Exception {
        serve(new XidServerInterceptor().localByDefault(), (name, response) -> {
            rows.insert(name);
            respond(response, "ok");
        });
        XidContext.local(() -> call(STRICT, "local"));
        failure(STRICT, "lost");
        rows.expect("local");
    }

    @Test
    void refusedWriteOfACallWithoutItsXidIsMarked() throws Exception {
        serve(new XidServerInterceptor(), (how, response) -> {
            if (how.equals("throws")) {
                rows.insert(how);
            } else if (how.equals("catches")) {
                assertThrows(SQLException.class, () -> rows.insert(how));
            }
            respond(response, "ok");
        });
        var mark = Metadata.Key.of("x-accede-rollback-only", Metadata.ASCII_STRING_MARSHALLER);
        var headers = new AtomicReference<Metadata>();
        var trailers = new AtomicReference<Metadata>();
        Channel capturing = ClientInterceptors.intercept(through(STRICT),
                MetadataUtils.newCaptureMetadataInterceptor(headers, trailers));
        ClientCalls.blockingUnaryCall(capturing, UNARY, CallOptions.DEFAULT, "reads");
        assertFalse(trailers.get().containsKey(mark));
        ClientCalls.blockingUnaryCall(capturing, UNARY, CallOptions.DEFAULT, "catches");
        assertTrue(trailers.get().containsKey(mark));
        assertThrows(StatusRuntimeException.class,
                () -> ClientCalls.blockingUnaryCall(capturing, UNARY, CallOptions.DEFAULT, "throws"));
        assertTrue(headers.get().containsKey(mark));
    }

    @Test
    void transactionThatWritesAndSetsAnErrorStatusRollsBack() throws Exception {
        var outcome = new CompletableFuture<Object>();
        serve(new XidServerInterceptor(), (name, response) -> outcome.completeAsync(
                () -> Support.assertRolledBack("the status NOT_FOUND", () -> Support.ACCEDE.transaction("sets", () -> {
                    rows.insert(name);
                    response.onError(Status.NOT_FOUND.asException());
                })), Runnable::run));
        assertEquals(Status.Code.NOT_FOUND, XidContext.local(() -> failure(STRICT, "undone")).getCode());
        outcome.get();
        rows.expect();
    }

    @Test
    void successIsReplacedByAborted() throws Exception {
        serve(XidServerInterceptor.strict(), (how, response) -> {
            try (var connection = rows.source.getConnection()) {
                rows.insert(connection, "dropped");
                respond(response, "ok");
                if (how.equals("asked")) {
                    XidContext.rollBackOnly("asked");
                } else if (how.equals("failed with")) {
                    connection.commit();
                    throw Support.SOLD_OUT;
                }
            }
        });
        for (String how : new String[] {"asked", "rolled back its writes", "failed with"}) {
            Support.assertRollsBack("Stock/Take failed with status ABORTED",
                    () -> Support.assertContains(how, failure(STRICT, how).getDescription()));
        }
        assertEquals(Status.Code.INVALID_ARGUMENT, failure(STRICT, "no XID").getCode());
        // Actions are called back only over HTTP.
        new Actions(Support.ACCEDE, Receiver.URL, Receiver.SECRETS);
        var callback = new Metadata();
        callback.put(Metadata.Key.of("webhook-id", Metadata.ASCII_STRING_MARSHALLER), "0000000000000007-1-run");
        assertEquals(Status.Code.INVALID_ARGUMENT,
                failure(MetadataUtils.newAttachHeadersInterceptor(callback), "no XID").getCode());
        var guessed = new Metadata();
        guessed.put(Metadata.Key.of(Xid.HEADER, Metadata.ASCII_STRING_MARSHALLER), new Xid(7).toString());
        Support.assertContains(Support.PROOF,
                failure(MetadataUtils.newAttachHeadersInterceptor(guessed), "no XID").getDescription());
        rows.expect();
    }

    @Test
    void allowedCodesAndOtherClientsCommit() throws Exception {
        serve(new XidServerInterceptor(),
                (code, response) -> response.onError(Status.Code.valueOf(code).toStatus().asException()));
        Support.ACCEDE.transaction("calls", () -> {
            assertEquals(Status.Code.NOT_FOUND, failure(STRICT, "NOT_FOUND").getCode());
            assertEquals(Status.Code.INTERNAL, failure(XidClientInterceptor.lenient(), "INTERNAL").getCode());
        });
    }

    @Test
    void allowedCodeDoesNotHideRollbackOnly() throws Exception {
        serve(new XidServerInterceptor(), (name, response) -> {
            XidContext.rollBackOnly("asked");
            response.onError(Status.NOT_FOUND.asException());
        });
        Support.assertRollsBack("NOT_FOUND", () -> failure(STRICT, "marked"));
        Support.assertRollsBack("NOT_FOUND", () -> failure(XidClientInterceptor.lenient(), "marked"));
    }

    @Test
    void lateCallIsOrdinaryAfterTheCommitOrWithoutAnXid() throws Exception {
        var tasks = new LinkedBlockingQueue<Callable<String>>();
        serve(new XidServerInterceptor().localByDefault(), (name, response) -> {
            rows.insert(name);
            if (!name.endsWith("-late")) {
                tasks.add(XidContext.carry(() -> call(STRICT, name + "-late")));
            }
            respond(response, String.valueOf(Support.xid()));
        });
        call(XidClientInterceptor.lenient(), "ordinary");
        assertEquals("null", tasks.take().call());
        Future<String> late = Support.ACCEDE.transaction("calls", () -> {
            call(STRICT, "kept");
            return List.of(Support.startUntilItWaits(tasks.take()));
        }).get(0);
        assertEquals("null", late.get());
        rows.expect("ordinary", "ordinary-late", "kept", "kept-late");
    }

    @Test
    void streamIsNotHeldAndMayWriteUntilItsStatus() throws Exception {
        var hasArrived = new CountDownLatch(1);
        serve(new XidServerInterceptor(), (name, response) -> {
            response.onNext("first");
            hasArrived.await();
            rows.insert(name);
            response.onCompleted();
        });
        Support.ACCEDE.transaction("streams", () -> {
            var messages =
                    ClientCalls.blockingServerStreamingCall(through(STRICT), STREAM, CallOptions.DEFAULT, "kept");
            messages.forEachRemaining(message -> hasArrived.countDown());
        });
        rows.expect("kept");
    }

    @Test
    void callThatIsNotAwaitedRollsBack() throws Exception {
        serve(new XidServerInterceptor(), (name, response) -> { });
        Support.assertRollsBack("in flight",
                () -> ClientCalls.futureUnaryCall(through(STRICT).newCall(UNARY, CallOptions.DEFAULT), "silent"));
    }

    @Test
    void retryDoesNotRepeatAStrictCall() throws Exception {
        var calls = new AtomicInteger();
        serve(new XidServerInterceptor(), (request, response) -> respond(response, "call " + calls.incrementAndGet()));
        Support.assertRollsBack("another service", () -> Support.assertSqlState("40001", () -> XidContext.retry(() -> {
            throw new SQLException("a conflict", call(STRICT, "tea").equals("call 1") ? "40001" : "23505");
        })));
    }

    @Test
    void successMustConfirmTheXid() throws Exception {
        serve(new ServerInterceptor() {
            @Override
            public <Q, R> ServerCall.Listener<Q> interceptCall(
                    ServerCall<Q, R> call, Metadata headers, ServerCallHandler<Q, R> next) {
                return call.getMethodDescriptor().getType() == MethodType.UNARY ? next.startCall(call, headers)
                        : new XidServerInterceptor().interceptCall(call, headers, next);
            }
        }, (request, response) -> {
            if (!request.equals("empty")) {
                response.onNext(request);
            }
            response.onCompleted();
        });
        for (String request : new String[] {"tea", "empty"}) {
            Support.ACCEDE.transaction("joins", () -> ClientCalls
                    .blockingServerStreamingCall(through(STRICT), STREAM, CallOptions.DEFAULT, request)
                    .forEachRemaining(message -> { }));
        }
        Support.assertFailsInTransaction("without confirming",
                () -> Support.assertFails("ABORTED", () -> call(STRICT, "tea")));
    }

    @Test
    void callerMayLeaveAStreamThatHasWritten() throws Exception {
        var hasEnded = new CountDownLatch(1);
        serve(new XidServerInterceptor(), (name, response) -> {
            ((ServerCallStreamObserver<String>) response).setOnCancelHandler(hasEnded::countDown);
            rows.insert(name);
            response.onNext("progress");
        });
        Support.ACCEDE.transaction("leaves", () -> {
            try (var context = Context.current().withCancellation()) {
                context.run(() -> ClientCalls.blockingServerStreamingCall(
                        through(XidClientInterceptor.lenient()), STREAM, CallOptions.DEFAULT, "kept").next());
            }
            hasEnded.await();
        });
        rows.expect("kept");
    }

    @Test
    void failureOfACallThatIsSafeToRepeatLeavesTheTransactionAlone() throws Exception {
        serve(new XidServerInterceptor(), (code, response) -> {
            XidContext.safeToRepeat();
            rows.insert(code);
            if (code.equals("UNKNOWN")) {
                throw Support.SOLD_OUT;
            }
            response.onError(Status.Code.valueOf(code).toStatus().asException());
        });
        Support.ACCEDE.transaction("calls", () -> {
            failure(STRICT, "NOT_FOUND");
            failure(XidClientInterceptor.lenient(), "UNAVAILABLE");
            failure(XidClientInterceptor.lenient(), "UNKNOWN");
        });
        rows.expect("NOT_FOUND", "UNAVAILABLE", "UNKNOWN");
    }

    @Test
    void failureAfterAWriteRollsBackOrElseIsReplaced() throws Exception {
        try (var relay = new Relay()) {
            serve(new XidServerInterceptor().client(relay.client), (code, response) -> {
                rows.insert(Support.xid().toString());
                if (code.equals("UNKNOWN")) {
                    throw Support.SOLD_OUT;
                }
                response.onError(Status.Code.valueOf(code).toStatus().asException());
            });
            Support.assertFailsInTransaction("NOT_FOUND", () -> failure(STRICT, "NOT_FOUND"));
            for (String code : new String[] {"UNAVAILABLE", "UNKNOWN", "RESOURCE_EXHAUSTED"}) {
                relay.failing.clear();
                Support.rollBack(() -> {
                    assertEquals(code, failure(STRICT, code).getCode().name());
                    assertEquals(Outcome.ROLLED_BACK, Support.ACCEDE.outcome(Support.xid()));
                });
                relay.failing.put("Transactions/RollBack", 503);
                Support.assertRollsBack("ABORTED", () -> failure(XidClientInterceptor.lenient(), code));
            }
        }
    }

    /** While the flag is set, it replaces one whole response by a status that the channel retries. */
    private static ServerInterceptor losingResponse(AtomicBoolean losesNext) {
        return new ServerInterceptor() {
            @Override
            public <Q, R> ServerCall.Listener<Q> interceptCall(
                    ServerCall<Q, R> call, Metadata headers, ServerCallHandler<Q, R> next) {
                return next.startCall(!losesNext.getAndSet(false) ? call : new SimpleForwardingServerCall<>(call) {
                    @Override
                    public void sendHeaders(Metadata lost) {
                    }

                    @Override
                    public void sendMessage(R lost) {
                    }

                    @Override
                    public void close(Status lost, Metadata trailers) {
                        super.close(Status.DATA_LOSS, new Metadata());
                    }
                }, headers);
            }
        };
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void hiddenRetryRunsOnlyIfTheFirstAttemptHasNotWritten(boolean isOnEventLoop) throws Exception {
        var losesNext = new AtomicBoolean();
        var runs = new AtomicInteger();
        var twoLayers = List.of(losingResponse(losesNext), new XidServerInterceptor(), new XidServerInterceptor());
        serve(twoLayers, isOnEventLoop, (name, response) -> {
            assertFalse(Thread.currentThread().getClass().getName().contains("netty"));
            runs.incrementAndGet();
            if (name.equals("throws")) {
                throw Support.SOLD_OUT;
            } else if (!name.equals("reads")) {
                rows.insert(name);
            }
            respond(response, "ok");
        });
        Support.ACCEDE.transaction("calls", () -> {
            losesNext.set(true);
            call(STRICT, "reads");
            call(STRICT, "first");
            ClientCalls.blockingUnaryCall(ClientInterceptors.intercept(channel, STRICT, new XidClientInterceptor()),
                    UNARY, CallOptions.DEFAULT, "two hooks");
            assertEquals(Status.Code.UNKNOWN, failure(XidClientInterceptor.lenient(), "throws").getCode());
        });
        Support.rollBack(() -> {
            losesNext.set(true);
            assertEquals(Status.Code.ABORTED, failure(STRICT, "once").getCode());
        });
        assertEquals(6, runs.get());
        rows.expect("first", "two hooks");
    }

    @Test
    void retryPolicyRepeatsACallThatHadNoEffect() throws Exception {
        var runs = new AtomicInteger();
        serve(new XidServerInterceptor(), (name, response) -> {
            if (runs.incrementAndGet() == 1) {
                response.onError(Status.DATA_LOSS.asException());
            } else {
                rows.insert(name);
                respond(response, "ok");
            }
        });
        assertEquals("ok", Support.ACCEDE.transaction("calls", () -> call(STRICT, "second")));
        rows.expect("second");
    }

    @Test
    void callThatIsPassedOnWithItsMetadataRunsInEachService() throws Exception {
        var seen = new AtomicReference<Metadata>();
        var recording = new ServerInterceptor() {
            @Override
            public <Q, R> ServerCall.Listener<Q> interceptCall(
                    ServerCall<Q, R> call, Metadata headers, ServerCallHandler<Q, R> next) {
                seen.set(headers);
                return next.startCall(call, headers);
            }
        };
        serve(List.of(new XidServerInterceptor(), recording), false, (name, response) -> respond(response,
                name.equals("last") ? name : call(MetadataUtils.newAttachHeadersInterceptor(seen.get()), "last")));
        assertEquals("last", Support.ACCEDE.transaction("calls", () -> call(STRICT, "first")));
    }

    @Test
    void clientsAreStrictAndCallsWithoutAnXidLocal() throws Exception {
        serve(new XidServerInterceptor(), (name, response) -> {
            if (name.equals("local")) {
                rows.insert(name);
            }
            response.onError(Status.NOT_FOUND.asException());
        });
        failure(XidClientInterceptor.lenient(), "local");
        Support.ACCEDE.transaction("allows", () -> failure(new XidClientInterceptor(Status.Code.NOT_FOUND), "none"));
        Support.assertRollsBack("NOT_FOUND", () -> failure(new XidClientInterceptor(), "none"));
        rows.expect("local");
    }

    @Test
    void successMustEchoTheCallId() throws Exception {
        var gateway = new ServerInterceptor() {
            @Override
            public <Q, R> ServerCall.Listener<Q> interceptCall(
                    ServerCall<Q, R> call, Metadata headers, ServerCallHandler<Q, R> next) {
                headers.discardAll(Metadata.Key.of("x-accede-call", Metadata.ASCII_STRING_MARSHALLER));
                return next.startCall(call, headers);
            }
        };
        serve(List.of(gateway, new XidServerInterceptor()), false, (name, response) -> respond(response, "ok"));
        Support.assertRollsBack("upgrade the called service's package", () -> failure(STRICT, "unechoed"));
    }
}
