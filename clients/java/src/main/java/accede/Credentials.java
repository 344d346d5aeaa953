package accede;

import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.nio.charset.CharacterCodingException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyFactory;
import java.security.KeyStore;
import java.security.cert.Certificate;
import java.security.cert.CertificateException;
import java.security.cert.CertificateFactory;
import java.security.spec.PKCS8EncodedKeySpec;
import java.util.Base64;
import java.util.regex.Pattern;
import javax.net.ssl.KeyManager;
import javax.net.ssl.KeyManagerFactory;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManager;
import javax.net.ssl.TrustManagerFactory;

/** Reads the files with which a client verifies the coordinator and authenticates itself. */
final class Credentials {
    private static final Pattern KEY = Pattern.compile("-----BEGIN PRIVATE KEY-----([^-]+)-----END");
    private static final char[] NO_PASSWORD = {};

    private Credentials() {
    }

    /** Returns the token in the file if there is one, otherwise the given token, otherwise "". */
    static String token(String token, Path file) throws IOException {
        String text = file != null ? read("token", file) : token;
        text = text == null ? "" : text.strip();
        // The HTTP client would quote an invalid header in its error.
        if (!text.matches("[ -~]*")) {
            throw new IOException("the client's token must be one line of ASCII text");
        }
        return text;
    }

    /** Each of the files may be null. */
    static SSLContext tls(Path ca, Path certificate, Path key) throws IOException, GeneralSecurityException {
        if ((certificate == null) != (key == null)) {
            throw new IOException("set both ACCEDE_CLIENT_CERTIFICATE and ACCEDE_CLIENT_KEY");
        }
        var context = SSLContext.getInstance("TLS");
        context.init(key == null ? null : identity(certificate, key), ca == null ? null : trust(ca), null);
        return context;
    }

    private static TrustManager[] trust(Path ca) throws IOException, GeneralSecurityException {
        KeyStore store = emptyStore();
        for (Certificate authority : certificates("CA", ca)) {
            store.setCertificateEntry("ca-" + store.size(), authority);
        }
        var factory = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        factory.init(store);
        return factory.getTrustManagers();
    }

    private static KeyManager[] identity(Path certificate, Path key) throws IOException, GeneralSecurityException {
        Certificate[] chain = certificates("certificate", certificate);
        var pem = KEY.matcher(read("key", key));
        if (!pem.find()) {
            throw new IOException("the client's key is not an unencrypted PKCS #8 key in PEM format; "
                    + "convert it with `openssl pkcs8 -topk8 -nocrypt`");
        }
        var encoded = new PKCS8EncodedKeySpec(Base64.getMimeDecoder().decode(pem.group(1)));
        var privateKey = KeyFactory.getInstance(chain[0].getPublicKey().getAlgorithm()).generatePrivate(encoded);
        KeyStore store = emptyStore();
        store.setKeyEntry("client", privateKey, NO_PASSWORD, chain);
        var factory = KeyManagerFactory.getInstance(KeyManagerFactory.getDefaultAlgorithm());
        factory.init(store, NO_PASSWORD);
        return factory.getKeyManagers();
    }

    private static KeyStore emptyStore() throws IOException, GeneralSecurityException {
        var store = KeyStore.getInstance(KeyStore.getDefaultType());
        store.load(null, null);
        return store;
    }

    private static Certificate[] certificates(String what, Path file) throws IOException, CertificateException {
        String pem = read(what, file);
        if (!pem.contains("-----BEGIN CERTIFICATE-----")) {
            throw new IOException(file + " contains no PEM certificate");
        }
        var input = new ByteArrayInputStream(pem.getBytes(StandardCharsets.UTF_8));
        return CertificateFactory.getInstance("X.509").generateCertificates(input).toArray(Certificate[]::new);
    }

    /** The error has neither the path nor a cause, because people put the secret itself where its file belongs. */
    private static String read(String what, Path file) throws IOException {
        try {
            return Files.readString(file).replace("\ufeff", "");
        } catch (CharacterCodingException error) {
            throw new IOException("the client's " + what + " file is not UTF-8; save it as UTF-8");
        } catch (IOException error) {
            throw new IOException("cannot read the client's " + what + " file: " + error.getClass().getSimpleName());
        }
    }
}
