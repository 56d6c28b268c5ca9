// Addresses, variables, the files of certificates and tokens, and the check of a node's certificate.

package claviger

import (
	"cmp"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

const (
	nodeURI   = "spiffe://example.org/claviger/node/1"
	callerURI = "spiffe://example.org/claviger/service/app"
)

// issue makes an authority if issuer is nil.
func issue(issuer *tls.Certificate, validFor time.Duration, uris ...string) *tls.Certificate {
	key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: rand.Text()}, DNSNames: []string{"kms.example.org"}, IsCA: issuer == nil, BasicConstraintsValid: true,
		NotBefore: time.Now().Add(-2 * time.Hour), NotAfter: time.Now().Add(validFor),
	}
	for _, uri := range uris {
		template.URIs = append(template.URIs, must(url.Parse(uri)))
	}
	issuer = cmp.Or(issuer, &tls.Certificate{Leaf: template, PrivateKey: key})
	der := must(x509.CreateCertificate(rand.Reader, template, issuer.Leaf, key.Public(), issuer.PrivateKey))
	return &tls.Certificate{Certificate: [][]byte{der}, Leaf: must(x509.ParseCertificate(der)), PrivateKey: key}
}

var authority = issue(nil, time.Hour)

func certificatePEM(c *tls.Certificate) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Leaf.Raw}))
}

func keyPEM(c *tls.Certificate) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: must(x509.MarshalPKCS8PrivateKey(c.PrivateKey))}))
}

func writeFile(t *testing.T, content string, mode os.FileMode) string {
	path := filepath.Join(t.TempDir(), "file")
	must(0, errors.Join(os.WriteFile(path, []byte(content), mode), os.Chmod(path, mode)))
	return path
}

func configFor(t *testing.T, addr string, own *tls.Certificate) Config {
	both := writeFile(t, certificatePEM(own)+keyPEM(own), 0o600)
	return Config{Addr: addr, CAFile: writeFile(t, certificatePEM(authority), 0o644), CertFile: both, KeyFile: both, Deadline: time.Minute}
}

func TestAddresses(t *testing.T) {
	addresses, near, err := parseAddresses("a:1, https://b.example:2,a:1,; [::1]:3,a:1")
	if err != nil || near != 2 || !slices.Equal(addresses, []string{"a:1", "b.example:2", "[::1]:3"}) {
		t.Error(addresses, near, err)
	}
	for _, bad := range []string{"", "a", "a:", ":1", "a:0", "a:65536", "http://a:1", "a b:1", "a:1/x", "[::g]:1", "::1:7", "a:+1", ";a:1", "a:1;b:1;c:1"} {
		if _, _, err := parseAddresses(bad); !errors.Is(err, ErrConfig) {
			t.Errorf("%q: %v", bad, err)
		}
	}
}

func TestAddressesInBrackets(t *testing.T) {
	addresses, _, err := parseAddresses(`["[::1]:3", 'a:1']`)
	if !slices.Equal(addresses, []string{"[::1]:3", "a:1"}) {
		t.Error(addresses, err)
	}
}

func TestVariables(t *testing.T) {
	t.Setenv("HOME", "/home/app")
	t.Setenv("CLAVIGER_CA", "~/ca.pem")
	t.Setenv("CLAVIGER_DEADLINE_MS", "1500")
	if config := must(ConfigFromEnv()); config.CAFile != "/home/app/ca.pem" || config.Deadline != 1500*time.Millisecond {
		t.Errorf("%+v", config)
	}
	for _, bad := range []string{"0", "5s", "600001"} {
		t.Setenv("CLAVIGER_DEADLINE_MS", bad)
		if _, err := ConfigFromEnv(); !errors.Is(err, ErrConfig) {
			t.Errorf("%q: %v", bad, err)
		}
	}
}

func TestFilesWorkAsPeopleSaveThemOrNameTheCause(t *testing.T) {
	own := issue(authority, time.Hour, callerURI)
	cert := func(content string) func(*Config) {
		return func(c *Config) { c.CertFile = writeFile(t, content, 0o644) }
	}
	key := func(content string, mode os.FileMode) func(*Config) {
		return func(c *Config) { c.KeyFile = writeFile(t, content, mode) }
	}
	token := func(content string, mode os.FileMode) func(*Config) {
		return func(c *Config) { c.CertFile, c.KeyFile, c.TokenFile = "", "", writeFile(t, content, mode) }
	}
	for i, c := range []struct {
		change func(*Config)
		cause  string // empty if it works
	}{
		{cert("\ufeff" + strings.ReplaceAll(strings.TrimSpace(certificatePEM(own))+certificatePEM(authority), "\n", "\r\n")), ""},
		{cert(certificatePEM(own) + certificatePEM(authority)[:90]), "damaged"},
		{cert(certificatePEM(authority) + certificatePEM(own)), "begins with a CA certificate"},
		{cert(certificatePEM(issue(authority, time.Hour))), "exactly one URI"},
		{key(keyPEM(own), 0o644), "chmod 600"},
		{key(keyPEM(authority), 0o600), "does not hold the private key"},
		{key(strings.ReplaceAll(keyPEM(own), "PRIVATE", "ENCRYPTED PRIVATE"), 0o600), "passphrase"},
		{func(c *Config) { c.KeyFile = "-----BEGIN PRIVATE KEY-----\nSECRET" }, "name that file"},
		{func(c *Config) { c.KeyFile = "" }, "CLAVIGER_KEY_FILE"},
		{func(c *Config) { c.CAFile = "/dev/zero" }, "longer than"},
		{func(c *Config) { c.TokenFile = "token" }, "both a certificate and a token"},
		{func(c *Config) { c.CertFile, c.KeyFile, c.TokenFile = "", "", "claviger_CLAVA_SECRET" }, "name that file"},
		{token("\ufeffa.b.c\r\n", 0o644), ""},
		{token("claviger_ID_SECRET", 0o600), ""},
		{token("claviger_ID_SECRET", 0o644), "chmod 600"},
		{token("\r\n", 0o600), "is empty"},
		{token("\xff\xfea\x00", 0o600), "UTF-16"},
		{token(`{"token":"SECRET"}`, 0o600), "is JSON"},
		{token("Bearer SECRET", 0o600), "one word"},
		{token(strings.Repeat("a", tokenBytesMax+1), 0o600), "8 KiB"},
	} {
		config := configFor(t, "127.0.0.1:1", own)
		c.change(&config)
		client, err := New(config)
		printed := fmt.Sprintf("%v %+v %#v", err, client, client)
		if errors.Is(err, ErrConfig) != (c.cause != "") || !strings.Contains(printed, c.cause) || strings.Contains(printed, "SECRET") {
			t.Errorf("case %d, %q: %v", i, c.cause, err)
		}
	}
}

func TestOnlyANodesCertificateIsAccepted(t *testing.T) {
	roots := newCertPool([]*x509.Certificate{authority.Leaf})
	withCertificate, withToken := &tlsFiles{roots, &tls.Certificate{}}, &tlsFiles{roots, nil}
	for i, c := range []struct {
		shown        *tls.Certificate
		files        *tlsFiles
		host, domain string
		isAccepted   bool
	}{
		{issue(authority, time.Hour, nodeURI), withCertificate, "other", "", true},
		{issue(authority, time.Hour, nodeURI), withToken, "other", "example.org", true},
		{issue(authority, time.Hour, nodeURI), withCertificate, "other", "example.com", false},
		{issue(authority, -time.Hour, nodeURI), withCertificate, "other", "", false},
		{issue(issue(nil, time.Hour), time.Hour, nodeURI), withCertificate, "other", "", false},
		{issue(authority, time.Hour, nodeURI, callerURI), withCertificate, "other", "", false},
		{issue(authority, time.Hour, nodeURI+"/"), withCertificate, "other", "", false},
		{issue(authority, time.Hour, "spiffe://example.org/claviger/node/01"), withCertificate, "other", "", false},
		{issue(authority, time.Hour, callerURI), withCertificate, "kms.example.org", "", false},
		{issue(authority, time.Hour, callerURI), withToken, "kms.example.org", "", false},
		{issue(authority, time.Hour), withToken, "kms.example.org", "", true},
		{issue(authority, time.Hour), withToken, "other", "", false},
		{issue(authority, time.Hour), withToken, "kms.example.org", "example.org", false},
		{issue(authority, time.Hour), withCertificate, "kms.example.org", "", false},
		{authority, withToken, "kms.example.org", "", false},
	} {
		if err := verifyNode([]*x509.Certificate{c.shown.Leaf}, c.files, c.host, c.domain); (err == nil) != c.isAccepted {
			t.Errorf("case %d: %v", i, err)
		}
	}
}
