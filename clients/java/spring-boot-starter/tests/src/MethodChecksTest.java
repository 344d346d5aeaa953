import static org.junit.jupiter.api.Assertions.assertThrows;

import accede.Call;
import accede.spring.AccedeAction;
import accede.spring.AccedeAutoConfiguration;
import accede.spring.GlobalTransaction;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import java.util.stream.Stream;
import kotlin.coroutines.Continuation;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.Arguments;
import org.junit.jupiter.params.provider.MethodSource;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.core.env.MapPropertySource;
import org.springframework.http.ResponseEntity;
import org.springframework.scheduling.annotation.Async;
import org.springframework.security.access.prepost.PreAuthorize;

/** Beans on which Spring would silently lose a transaction, an action or a key must not start. */
class MethodChecksTest {
    private static final Map<String, Object> SETTINGS = Map.of(
            "accede.actions.url", "http://127.0.0.1:1/accede", "accede.actions.secret", "whsec_" + "A".repeat(32));

    static class Card {
        @AccedeAction(name = "charge", cancel = "release")
        void charge(Call call) {
        }

        void release(Call call) {
        }
    }

    static class Responding {
        @AccedeAction(name = "charge", cancel = "release")
        void charge(Call call) {
        }

        ResponseEntity<Void> release(Call call) {
            return ResponseEntity.internalServerError().build();
        }
    }

    static class Calling extends Card {
        void order() {
            charge(Call.NEW);
        }
    }

    static class Referring extends Card {
        Consumer<Call> order() {
            return this::charge;
        }
    }

    static class Enclosing extends Card {
        Runnable order() {
            return new Runnable() {
                @Override
                public void run() {
                    charge(Call.NEW);
                }
            };
        }
    }

    static class CallingAKey {
        @GlobalTransaction(key = "#id")
        void place(String id) {
        }

        Runnable order() {
            return () -> place("1");
        }
    }

    static class Placing {
        @GlobalTransaction
        void place() {
        }

        @GlobalTransaction
        void placeAll() {
            Stream.of(1, 2).forEach(each -> place());
        }
    }

    static class CheckingOut extends Placing {
        void checkOut() {
            place();
        }
    }

    static class Hiding {
        @GlobalTransaction
        private void place() {
        }
    }

    static class Suspending {
        @GlobalTransaction
        void place(Continuation rest) {
        }
    }

    static class Final extends Card {
        @Override
        final void release(Call call) {
        }
    }

    static class InTheBackground extends Card {
        @Async
        @Override
        void release(Call call) {
        }
    }

    static class Promising extends Card {
        @AccedeAction(name = "later", cancel = "release")
        CompletableFuture<String> later(Call call) {
            return new CompletableFuture<>();
        }
    }

    static class Misspelled extends Card {
        @AccedeAction(name = "refund", cancel = "relaese")
        void refund(Call call) {
        }
    }

    static class TwoInputs extends Card {
        @AccedeAction(name = "refund", cancel = "release")
        void refund(Call call, String card, int cents) {
        }
    }

    @PreAuthorize("hasRole('CLERK')")
    static class Guarded extends Card {
    }

    static class Exempt extends Guarded {
        @PreAuthorize("permitAll()")
        @Override
        void release(Call call) {
        }
    }

    private static void start(Class<?> bean, Map<String, Object> settings) {
        try (var context = new AnnotationConfigApplicationContext()) {
            context.getEnvironment().getPropertySources().addFirst(new MapPropertySource("test", settings));
            context.register(AccedeAutoConfiguration.class, bean);
            context.refresh();
        }
    }

    static Stream<Arguments> mistakes() {
        return Stream.of(Arguments.of(Calling.class, "called by order"), Arguments.of(Referring.class, "by order"),
                Arguments.of(Enclosing.class, "in its own class"), Arguments.of(CallingAKey.class, "idempotency key"),
                Arguments.of(Final.class, "final"), Arguments.of(InTheBackground.class, "synchronous"),
                Arguments.of(Promising.class, "synchronous"), Arguments.of(Misspelled.class, "relaese"),
                Arguments.of(TwoInputs.class, "one input"), Arguments.of(Guarded.class, "logged-in user"),
                Arguments.of(Responding.class, "make it void"), Arguments.of(Suspending.class, "coroutines"));
    }

    @ParameterizedTest
    @MethodSource("mistakes")
    void mistakeFailsTheStart(Class<?> bean, String message) {
        Support.assertContains(message,
                assertThrows(IllegalStateException.class, () -> start(bean, SETTINGS)).getMessage());
    }

    @Test
    void actionStartsOnlyWithItsSettings() {
        start(Exempt.class, SETTINGS);
        Support.assertContains("accede.actions.url",
                assertThrows(IllegalStateException.class, () -> start(Card.class, Map.of())).getMessage());
    }

    @Test
    void transactionMustNotBypassTheProxy() {
        start(Placing.class, Map.of());
        Support.assertFails("Placing.place is called by checkOut", () -> start(CheckingOut.class, Map.of()));
        Support.assertFails("must not be private", () -> start(Hiding.class, Map.of()));
    }
}
