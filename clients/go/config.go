package accede

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/url"
	"os"
	"strings"
	"time"
	"unicode/utf8"
)

// Config tells a [Client] how to reach the coordinator. An empty field takes its value from the
// environment variable in its comment. The files can be replaced while the client runs.
type Config struct {
	// Coordinator is a comma-separated list of addresses (ACCEDE_COORDINATOR). The default is
	// http://127.0.0.1:7700.
	Coordinator string
	// CAFile is a PEM file to trust instead of the system's authorities (ACCEDE_CLIENT_CA).
	CAFile string
	// CertificateFile and KeyFile hold a client certificate in PEM format
	// (ACCEDE_CLIENT_CERTIFICATE, ACCEDE_CLIENT_KEY).
	CertificateFile, KeyFile string
	// Token is a bearer token, and TokenFile a file that holds one (ACCEDE_CLIENT_TOKEN,
	// ACCEDE_CLIENT_TOKEN_FILE). The file takes precedence.
	Token, TokenFile string
	// CommitTimeout is how long a commit is retried before its outcome counts as unknown. The
	// default of 30 seconds covers a restart of the coordinator or a leader election.
	CommitTimeout time.Duration
}

func (c Config) withDefaults() Config {
	c.Coordinator = cmp.Or(c.Coordinator, os.Getenv("ACCEDE_COORDINATOR"), "http://127.0.0.1:7700")
	c.CAFile = cmp.Or(c.CAFile, os.Getenv("ACCEDE_CLIENT_CA"))
	c.CertificateFile = cmp.Or(c.CertificateFile, os.Getenv("ACCEDE_CLIENT_CERTIFICATE"))
	c.KeyFile = cmp.Or(c.KeyFile, os.Getenv("ACCEDE_CLIENT_KEY"))
	if !c.hasToken() {
		c.Token, c.TokenFile = os.Getenv("ACCEDE_CLIENT_TOKEN"), os.Getenv("ACCEDE_CLIENT_TOKEN_FILE")
	}
	if c.CommitTimeout <= 0 {
		c.CommitTimeout = 30 * time.Second
	}
	return c
}

func (c Config) hasToken() bool {
	return c.Token != "" || c.TokenFile != ""
}

func (c Config) addresses() ([]string, error) {
	var all []string
	for address := range strings.SplitSeq(c.Coordinator, ",") {
		address = strings.TrimSuffix(strings.TrimSpace(address), "/")
		if strings.Contains(address, "@") {
			return nil, errors.New("a coordinator address must not contain credentials; use a token")
		}
		if !strings.Contains(address, "://") {
			address = "http://" + address
		}
		parts, err := url.Parse(address)
		if err != nil || parts.Hostname() == "" || parts.Port() == "" ||
			(address != "http://"+parts.Host && address != "https://"+parts.Host) {
			return nil, fmt.Errorf("%q is not a coordinator address; use http://HOST:PORT or https://HOST:PORT", address)
		}
		isLoopback := parts.Hostname() == "localhost" || net.ParseIP(parts.Hostname()).IsLoopback()
		if c.hasToken() && parts.Scheme == "http" && !isLoopback {
			return nil, fmt.Errorf("a token is not sent to %s without TLS; use an https:// address", address)
		}
		all = append(all, address)
	}
	return all, nil
}

// token returns "" if there is none.
func (c Config) token() (string, error) {
	token := c.Token
	if c.TokenFile != "" {
		content, err := readFile("token", c.TokenFile)
		if err != nil {
			return "", err
		}
		token = string(content)
	}
	token = strings.TrimSpace(token)
	if strings.ContainsFunc(token, func(r rune) bool { return r < ' ' || r > '~' }) {
		return "", errors.New("the client's token must be one line of ASCII text")
	}
	return token, nil
}

func (c Config) tls() (*tls.Config, error) {
	config := &tls.Config{}
	if c.CAFile != "" {
		authorities, err := readFile("CA", c.CAFile)
		if err != nil {
			return nil, err
		}
		config.RootCAs = x509.NewCertPool()
		if !config.RootCAs.AppendCertsFromPEM(authorities) {
			return nil, fmt.Errorf("%s contains no PEM certificate", c.CAFile)
		}
	}
	if c.CertificateFile == "" && c.KeyFile == "" {
		return config, nil
	}
	if c.CertificateFile == "" || c.KeyFile == "" {
		return nil, errors.New("set both ACCEDE_CLIENT_CERTIFICATE and ACCEDE_CLIENT_KEY")
	}
	certificate, certificateErr := readFile("certificate", c.CertificateFile)
	key, keyErr := readFile("key", c.KeyFile)
	if err := cmp.Or(certificateErr, keyErr); err != nil {
		return nil, err
	}
	pair, err := tls.X509KeyPair(certificate, key)
	if err != nil {
		return nil, fmt.Errorf("cannot use the client's certificate and key: %w", err)
	}
	config.Certificates = []tls.Certificate{pair}
	return config, nil
}

// readFile keeps the path out of its error, because people put the secret itself where its file
// belongs.
func readFile(what, path string) ([]byte, error) {
	content, err := os.ReadFile(path)
	if pathErr, ok := errors.AsType[*fs.PathError](err); ok {
		err = pathErr.Err
	}
	if err != nil {
		return nil, fmt.Errorf("cannot read the client's %s file: %w", what, err)
	}
	if !utf8.Valid(content) {
		return nil, fmt.Errorf("the client's %s file is not UTF-8; save it as UTF-8", what)
	}
	return bytes.TrimPrefix(content, []byte("\ufeff")), nil
}
