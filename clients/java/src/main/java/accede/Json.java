package accede;

import java.util.HashMap;
import java.util.HexFormat;
import java.util.Map;
import java.util.StringJoiner;

/** As much JSON as the coordinator's calls and a message's headers need: strings and flags, with unique names. */
final class Json {
    private static final String ESCAPES = "bfnrt";
    private static final String ESCAPED = "\b\f\n\r\t";

    private Json() {
    }

    static String write(Map<String, String> fields) {
        var object = new StringJoiner(",", "{", "}");
        fields.forEach((name, value) -> object.add(quote(name) + ":" + quote(value)));
        return object.toString();
    }

    private static String quote(String text) {
        var quoted = new StringBuilder("\"");
        for (char c : text.toCharArray()) {
            quoted.append(c < ' ' || c == '"' || c == '\\' ? "\\u" + HexFormat.of().toHexDigits(c) : c);
        }
        return quoted.append('"').toString();
    }

    /**
     * Returns the fields at any depth that are strings or true, or none if the text ends inside a string or has a
     * broken escape.
     */
    static Map<String, String> read(String json) {
        var fields = new HashMap<String, String>();
        var last = new StringBuilder();
        String name = null;
        try {
            for (int at = 0; at < json.length(); at++) {
                char c = json.charAt(at);
                if (c == '"') {
                    last.setLength(0);
                    at = unquote(json, at + 1, last);
                    if (name != null) {
                        fields.putIfAbsent(name, last.toString());
                    }
                } else if (name != null && json.startsWith("true", at)) {
                    fields.putIfAbsent(name, "true");
                }
                if (!Character.isWhitespace(c)) {
                    name = c == ':' ? last.toString() : null;
                }
            }
        } catch (IndexOutOfBoundsException | IllegalArgumentException notJson) {
            return Map.of();
        }
        return fields;
    }

    /** Appends the string that starts at {@code start}, and returns the index of its closing quote. */
    private static int unquote(String json, int start, StringBuilder text) {
        int at = start;
        for (; json.charAt(at) != '"'; at++) {
            char c = json.charAt(at);
            if (c == '\\') {
                c = json.charAt(++at);
                if (c == 'u') {
                    c = (char) HexFormat.fromHexDigits(json, at + 1, at + 5);
                    at += 4;
                } else if (ESCAPES.indexOf(c) >= 0) {
                    c = ESCAPED.charAt(ESCAPES.indexOf(c));
                }
            }
            text.append(c);
        }
        return at;
    }
}
