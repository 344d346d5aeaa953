package accede;

import java.util.ArrayList;
import java.util.List;
import java.util.Locale;
import java.util.Optional;
import java.util.regex.Pattern;

/**
 * How the statements of a text begin, for what neither the proxy nor the driver can say.
 *
 * @param heads the first words of each statement, in lower case and separated by spaces
 */
record SqlText(List<String> heads) {
    /** A text that could do anything. */
    static final SqlText UNKNOWN = new SqlText(List.of("?", "?"));
    static final Pattern SELECT = beginning("select");

    private static final int HEAD_WORDS = 3;
    private static final String COMMON = "|'[^']*+'|\"[^\"]*+\"|(?<word>[\\w$@\\x{80}-\\x{10ffff}]++)|;";
    private static final Pattern MYSQL = Pattern.compile("(?s)/\\*.*?\\*/|(?:--(?=\\s)|#)[^\\n]*+|`[^`]*+`" + COMMON);
    private static final Pattern POSTGRESQL =
            Pattern.compile("(?s)/\\*|--[^\\n\\r]*+|(\\$(?!\\d)[\\w\\x{80}-\\x{10ffff}]*+\\$).*?\\1" + COMMON);
    private static final Pattern COMMENT_MARK = Pattern.compile("/\\*|\\*/");
    private static final Pattern INNER_SEMICOLON = Pattern.compile(";\\s*+\\S");

    static SqlText ofMySql(String sql) {
        // The server runs what is in such comments.
        return sql == null || sql.contains("/*!") || sql.contains("/*M!") ? UNKNOWN : read(sql, MYSQL);
    }

    static SqlText ofPostgreSql(String sql) {
        return sql == null ? UNKNOWN : read(sql, POSTGRESQL);
    }

    private static SqlText read(String sql, Pattern tokens) {
        boolean mayBeSeveral = INNER_SEMICOLON.matcher(sql).find();
        // The session's settings decide whether a backslash escapes a quote, and so where a statement ends.
        if (mayBeSeveral && (sql.contains("\\'") || sql.contains("\\\""))) {
            return UNKNOWN;
        }
        var heads = new ArrayList<String>();
        var words = new ArrayList<String>();
        var token = tokens.matcher(sql);
        for (int at = 0; (mayBeSeveral || words.size() < HEAD_WORDS) && token.find(at);) {
            at = token.group().equals("/*") ? endOfNestedComment(sql, token.end()) : token.end();
            if (token.group().equals(";")) {
                heads.add(String.join(" ", words));
                words.clear();
            } else if (token.group("word") != null && words.size() < HEAD_WORDS) {
                words.add(token.group().toLowerCase(Locale.ROOT));
            }
        }
        heads.add(String.join(" ", words));
        heads.removeIf(String::isEmpty);
        return new SqlText(heads);
    }

    /**
     * Returns a text for PostgreSQL in lower case, with empty literals and quoted names, and spaces for its comments.
     * Returns nothing if the session's settings decide where a literal ends.
     */
    static Optional<String> outlineOfPostgreSql(String sql) {
        if (sql.contains("\\'")) {
            return Optional.empty();
        }
        var outline = new StringBuilder();
        var token = POSTGRESQL.matcher(sql);
        int at = 0;
        while (token.find(at)) {
            outline.append(sql, at, token.start()).append(switch (token.group().charAt(0)) {
                case '/', '-' -> " ";
                case '"' -> "\"\"";
                default -> token.group("word") != null || token.group().equals(";") ? token.group() : "''";
            });
            at = token.group().equals("/*") ? endOfNestedComment(sql, token.end()) : token.end();
        }
        return Optional.of(outline.append(sql.substring(at)).toString().toLowerCase(Locale.ROOT));
    }

    private static int endOfNestedComment(String sql, int start) {
        var mark = COMMENT_MARK.matcher(sql).region(start, sql.length());
        for (int depth = 1; mark.find();) {
            depth += mark.group().equals("/*") ? 1 : -1;
            if (depth == 0) {
                return mark.end();
            }
        }
        return sql.length();
    }

    /** Returns the kind of the statements that begin with one of these alternatives. */
    static Pattern beginning(String words) {
        return Pattern.compile("(?:" + words + ")(?: .*)?");
    }

    boolean isSeveral() {
        return heads.size() > 1;
    }

    boolean isOne(Pattern kind) {
        return !isSeveral() && has(kind);
    }

    boolean has(Pattern kind) {
        return heads.stream().anyMatch(kind.asMatchPredicate());
    }

    boolean hasOnly(Pattern kind) {
        return heads.stream().allMatch(kind.asMatchPredicate());
    }
}
