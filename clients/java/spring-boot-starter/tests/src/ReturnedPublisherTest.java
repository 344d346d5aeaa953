import java.util.List;
import org.junit.jupiter.api.Test;
import reactor.core.publisher.Flux;
import reactor.core.publisher.Mono;

class ReturnedPublisherTest {
    @Test
    void publisherOfAnErrorRollsBack() throws Exception {
        var error = new IllegalStateException("sold out");
        for (Object failed : List.of(Mono.error(error), Flux.error(error), Mono.error(new LinkageError("sold out")))) {
            Support.assertRolledBack("sold out", () -> Support.ACCEDE.transaction("fails", () -> failed));
        }
    }

    @Test
    void publisherOfAValueRollsBackAsAnyCallableDoes() {
        Support.assertRolledBack("would run after", () -> Support.ACCEDE.transaction("holds", () -> Mono.just("tea")));
    }
}
