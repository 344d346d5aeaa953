package accede;

import java.util.ArrayList;
import java.util.List;
import java.util.Locale;
import java.util.Optional;
import java.util.Set;
import java.util.regex.Pattern;

/** What the text of a statement for MySQL does. A null text could do anything. */
final class MySqlText {
    enum Kind { SELECT, BEGIN, COMMIT, ROLLBACK, OTHER }

    private static final Pattern KIND = Pattern.compile("(?is)\\s*+(?:/\\*[^!M].*?\\*/\\s*+)?(?:(select\\b[^;]*+)"
            + "|(begin|start\\s+transaction[^;]*+)|(commit)|(rollback))(?:\\s+work)?[\\s;]*");
    /** Comments, strings, names and punctuation. The rest of a text does not decide whether it writes. */
    private static final Pattern TOKEN = Pattern.compile("(?s)/\\*.*?\\*/|(?:--\\s|#)[^\\n]*|'(?:[^'\\\\]++|\\\\.)*+'"
            + "|\"(?:[^\"\\\\]++|\\\\.)*+\"|`[^`]*`|[\\w$@\\x{80}-\\x{10ffff}]++|[(;]");
    private static final Set<String> HARMLESS = Set.of("select", "with", "table", "values", "show", "describe", "desc",
            "explain", "set", "use", "begin", "start", "commit", "rollback", "savepoint", "release");

    private MySqlText() {
    }

    static Kind kind(String sql) {
        var match = KIND.matcher(sql == null ? "" : sql);
        if (match.matches()) {
            for (int group = 1; group <= match.groupCount(); group++) {
                if (match.start(group) >= 0) {
                    return Kind.values()[group - 1];
                }
            }
        }
        return Kind.OTHER;
    }

    /** Returns the functions that a text calls, or nothing if it may write by itself. */
    static Optional<List<String>> functionsOfRead(String sql) {
        if (sql == null || sql.contains("/*!") || sql.contains("/*M!")) {
            return Optional.empty();
        }
        List<String> tokens = tokens(sql);
        List<String> functions = new ArrayList<>();
        for (int i = 1; i < tokens.size() - 1; i++) {
            String previous = tokens.get(i - 1);
            String token = tokens.get(i);
            String next = tokens.get(i + 1);
            if (token.equals(";") || token.equals("(")) {
                continue;
            }
            if (writes(previous, token, next)) {
                return Optional.empty();
            }
            if (next.equals("(")) {
                functions.add(token.replace("`", ""));
            }
        }
        return Optional.of(functions);
    }

    private static boolean writes(String previous, String token, String next) {
        if (previous.equals(";")) {
            return !HARMLESS.contains(token) || token.equals("set") && next.equals("statement");
        }
        return switch (token) {
            case "delete" -> true;
            case "update" -> !previous.equals("for");
            case "insert", "replace" -> !next.equals("(");
            default -> false;
        };
    }

    /** Puts a semicolon at each end, and leaves out comments and the parentheses that open a statement. */
    private static List<String> tokens(String sql) {
        List<String> tokens = new ArrayList<>(List.of(";"));
        for (var match = TOKEN.matcher(sql.toLowerCase(Locale.ROOT)); match.find();) {
            String token = match.group();
            boolean opensStatement = token.equals("(") && tokens.get(tokens.size() - 1).equals(";");
            if (!opensStatement && "/-#".indexOf(token.charAt(0)) < 0) {
                tokens.add(token);
            }
        }
        tokens.add(";");
        return tokens;
    }
}
