package accede;

import static org.junit.jupiter.api.Assertions.assertEquals;

import accede.PoolQueue.Ticket;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import java.util.regex.Pattern;
import java.util.stream.LongStream;
import java.util.stream.Stream;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.Arguments;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.MethodSource;

/** The events that the gates of all packages replay. Unlike the other tests, this one needs private classes. */
class PoolQueueTest {
    private static final Pattern CASE = Pattern.compile("(?m)^pool (\\d+): (.*)\\n((?:.+\\n)+)");
    private static final Pattern RANGE = Pattern.compile("(\\d+)(?:-(\\d+))?");

    private final Map<Long, Scope> scopes = new HashMap<>();
    private final List<Ticket> waiting = new ArrayList<>();
    private final List<Ticket> inUse = new ArrayList<>();
    private PoolQueue queue;
    private long nowMs;

    static Stream<Arguments> cases() throws IOException {
        String text = Files.readString(Path.of(System.getProperty("repository"), "clients/testing/gate-events.txt"));
        return CASE.matcher(text).results().map(found -> Arguments.of(found.group(2), found.group(1), found.group(3)));
    }

    private static List<Long> numbers(String text) {
        return RANGE.matcher(text).results().flatMap(range -> LongStream.rangeClosed(Long.parseLong(range.group(1)),
                Long.parseLong(range.group(range.group(2) == null ? 1 : 2))).boxed()).toList();
    }

    @ParameterizedTest(name = "{0}")
    @MethodSource("cases")
    void sharedEventsAdmitTheSameTransactions(String title, int size, String events) {
        queue = new PoolQueue(() -> size, () -> TimeUnit.MILLISECONDS.toNanos(nowMs));
        for (String line : events.lines().toList()) {
            String[] sides = line.split("=>", 2);
            play(line.split(" ")[0], numbers(sides[0]));
            List<Ticket> passed = waiting.stream().filter(Ticket::hasPassed).toList();
            waiting.removeAll(passed);
            inUse.addAll(passed);
            assertEquals(numbers(sides[1]), passed.stream().map(each -> each.scope().xid.bits()).sorted().toList(),
                    line);
        }
    }

    private void play(String verb, List<Long> arguments) {
        switch (verb) {
            case "pause" -> nowMs += arguments.get(0);
            case "calm" -> LongStream.range(0, arguments.get(0)).forEach(each -> answer(List.of(), false));
            case "contended" -> answer(arguments, true);
            default -> arguments.forEach(number -> change(verb, number));
        }
    }

    private void answer(List<Long> holders, boolean isContended) {
        nowMs += 25;
        queue.followAdvice(holders.stream().map(Xid::new).toList(), isContended);
        queue.advance();
    }

    private void change(String verb, long number) {
        Scope scope = scopes.computeIfAbsent(number, bits -> Scope.of(new Xid(bits), null, null));
        switch (verb) {
            case "end" -> queue.endScope(scope);
            case "return" -> {
                Ticket ticket = inUse.stream().filter(each -> each.scope() == scope).findFirst().orElseThrow();
                inUse.remove(ticket);
                queue.remove(ticket);
            }
            case "enter", "call" -> {
                var ticket = new Ticket(scope);
                waiting.add(ticket);
                queue.add(ticket, verb.equals("call"));
            }
            default -> throw new AssertionError(verb);
        }
        queue.advance();
    }

    @ParameterizedTest
    @CsvSource({", true", "'', true", "on, true", "off, false", "false, true"})
    void onlyOffTurnsTheGateOff(String setting, boolean isOn) {
        assertEquals(isOn, Pools.isOn(setting));
    }
}
