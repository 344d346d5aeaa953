package accede;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.Base64;
import java.util.List;
import java.util.Map;
import java.util.Objects;

/** The coordinator's answer, which is usually about a transaction. */
record Answer(Map<?, ?> fields) {
    /** Returns "" for a missing field. */
    String text(String name) {
        return Objects.toString(fields.get(name), "");
    }

    boolean is(String name) {
        return Boolean.TRUE.equals(fields.get(name));
    }

    /** Returns a field of bytes as text. */
    String decoded(String name) {
        return new String(Base64.getDecoder().decode(text(name)), UTF_8);
    }

    List<Answer> list(String name) {
        return fields.get(name) instanceof List<?> items ? items.stream().map(Answer::part).toList() : List.of();
    }

    List<Xid> xids(String name) {
        return fields.get(name) instanceof List<?> items
                ? items.stream().map(item -> new Xid(Long.parseLong(item.toString()))).toList() : List.of();
    }

    private static Answer part(Object tree) {
        return new Answer(tree instanceof Map<?, ?> part ? part : Map.of());
    }

    Outcome outcome() {
        return switch (text("decision")) {
            case "DECISION_COMMIT" -> Outcome.COMMITTED;
            case "DECISION_ROLL_BACK" -> Outcome.ROLLED_BACK;
            default -> Outcome.ACTIVE;
        };
    }

    boolean isUndone() {
        return text("status").equals("STATUS_ROLLED_BACK");
    }

    boolean isStuck() {
        return text("status").equals("STATUS_STUCK");
    }

    /** Whether it has committed, but the rows of a held session are not visible yet. */
    boolean isHidden() {
        return is("hidden");
    }

    boolean isRetryable() {
        return is("retryable");
    }

    RolledBackException asException(Xid xid) {
        Answer reason = part(fields.get("reason"));
        return new RolledBackException(xid, reason.text("code"), reason.text("detail"), isRetryable());
    }
}
