package accede;

import java.net.URI;
import java.util.Arrays;
import java.util.List;
import java.util.regex.Pattern;

/** Validates coordinator addresses. */
final class Addresses {
    private static final Pattern ADDRESS = Pattern.compile("https?://[^/?#]+:[0-9]{1,5}");
    private static final Pattern LOOPBACK = Pattern.compile("localhost|127(\\.[0-9]{1,3}){3}|\\[::1]");

    private Addresses() {
    }

    static List<URI> parse(String list, boolean hasToken) {
        return Arrays.stream(list.split(",", -1)).map(address -> parseOne(address.strip(), hasToken)).toList();
    }

    private static URI parseOne(String text, boolean hasToken) {
        if (text.contains("@")) {
            throw new IllegalArgumentException("a coordinator address must not contain credentials; use a token");
        }
        String full = (text.contains("://") ? text : "http://" + text).replaceFirst("/$", "");
        URI address = ADDRESS.matcher(full).matches() ? URI.create(full) : null;
        if (address == null || address.getHost() == null) {
            throw new IllegalArgumentException(
                    "\"" + text + "\" is not a coordinator address; use http://HOST:PORT or https://HOST:PORT");
        }
        if (hasToken && address.getScheme().equals("http") && !LOOPBACK.matcher(address.getHost()).matches()) {
            throw new IllegalArgumentException(
                    "a token is not sent to " + address + " without TLS; use an https:// address");
        }
        return address;
    }
}
