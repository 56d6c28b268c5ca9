// The caller's certificate or token, and the authorities of the nodes. Their files may be replaced while the program runs.

package claviger

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	fileBytesMax  = 1 << 20
	tokenBytesMax = 8 << 10
	// A token's file is read again when the last reading is this old, and when a node refuses the token.
	tokenRereadAfter = time.Second
	tooOpenAdvice    = "run: chmod 600 on it; in Kubernetes, give its volume the defaultMode 0440"
)

// reloading holds the last good value of some files. So a file may be missing or half written during its replacement.
type reloading[T any] struct {
	paths []string
	load  func() (*T, error)

	mu       sync.Mutex
	value    *T
	loadedAt time.Time
}

// get reads the files again if the last reading is at least maxAge old. If that fails, it returns the old value with the error.
func (r *reloading[T]) get(maxAge time.Duration) (*T, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.value != nil && (time.Since(r.loadedAt) < maxAge || slices.ContainsFunc(r.paths, isPipe)) {
		return r.value, nil
	}
	value, err := r.load()
	if r.loadedAt = time.Now(); err == nil {
		r.value = value
	}
	return r.value, err
}

// isPipe is true for a file that can be read only once.
func isPipe(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.Mode()&os.ModeNamedPipe != 0
}

// readFile also reports whether other users can read the file.
func readFile(path string) (content []byte, isTooOpen bool, err error) {
	file, err := os.Open(path)
	if err != nil {
		if strings.HasPrefix(path, "claviger_CLAV") || strings.HasPrefix(path, "eyJ") || strings.Contains(path, "-----BEGIN ") {
			return nil, false, configError("a file's name looks like a token or like PEM: save it in a file, and name that file")
		}
		return nil, false, configError("%v", err)
	}
	defer file.Close()

	info, err := file.Stat()
	if err == nil {
		content, err = io.ReadAll(io.LimitReader(file, fileBytesMax+1))
	}
	switch {
	case err != nil:
		return nil, false, configError("%v", err)
	case len(content) > fileBytesMax:
		return nil, false, configError("%s is longer than any certificate, key or token", path)
	case bytes.HasPrefix(content, []byte("\xff\xfe")) || bytes.HasPrefix(content, []byte("\xfe\xff")):
		return nil, false, configError("%s is UTF-16 text: save it as UTF-8", path)
	}

	return bytes.TrimPrefix(content, []byte("\ufeff")), info.Mode().IsRegular() && isAccessibleToOthers(path, info), nil
}

// readPEM accepts files that were joined without a line break.
func readPEM(path string) (content []byte, isTooOpen bool, err error) {
	content, isTooOpen, err = readFile(path)
	return bytes.ReplaceAll(content, []byte("-----BEGIN "), []byte("\n-----BEGIN ")), isTooOpen, err
}

// readCertificates returns at least one certificate, and the text of the file.
func readCertificates(path string) (certificates []*x509.Certificate, content []byte, err error) {
	if content, _, err = readPEM(path); err != nil {
		return nil, nil, err
	}

	for block, rest := pem.Decode(content); block != nil; block, rest = pem.Decode(rest) {
		if block.Type == "CERTIFICATE" {
			certificate, err := x509.ParseCertificate(block.Bytes)
			if err != nil {
				return nil, nil, configError("%s: %v", path, err)
			}
			certificates = append(certificates, certificate)
		}
	}

	// pem.Decode skips a damaged block in silence.
	if len(certificates) == 0 || len(certificates) != bytes.Count(content, []byte("-----BEGIN CERTIFICATE-----")) {
		return nil, nil, configError("%s holds no certificate in PEM, or a damaged one", path)
	}
	return certificates, content, nil
}

type tlsFiles struct {
	roots *x509.CertPool
	own   *tls.Certificate // nil if the caller has a token
}

func loadTLSFiles(config Config) (*tlsFiles, error) {
	authorities, _, err := readCertificates(config.CAFile)
	if err != nil {
		return nil, err
	}

	files := &tlsFiles{roots: newCertPool(authorities)}
	if config.TokenFile != "" {
		return files, nil
	}

	chain, chainPEM, err := readCertificates(config.CertFile)
	if err != nil {
		return nil, err
	}

	keyPEM, isTooOpen, err := readPEM(config.KeyFile)
	switch {
	case err != nil:
		return nil, err
	case len(chain[0].URIs) != 1 && chain[0].IsCA:
		return nil, configError("%s begins with a CA certificate: put the caller's own certificate first", config.CertFile)
	case len(chain[0].URIs) != 1:
		return nil, configError("%s must name its owner in exactly one URI", config.CertFile)
	case isTooOpen:
		return nil, configError("%s: other users can read this private key; %s", config.KeyFile, tooOpenAdvice)
	case bytes.Contains(keyPEM, []byte("BEGIN ENCRYPTED")) || bytes.Contains(keyPEM, []byte("4,ENCRYPTED")):
		return nil, configError("%s has a passphrase: save the private key without one", config.KeyFile)
	}

	own, err := tls.X509KeyPair(chainPEM, keyPEM)
	if err != nil {
		return nil, configError("%s does not hold the private key of %s: %v", config.KeyFile, config.CertFile, err)
	}

	own.Leaf = chain[0]
	files.own = &own
	return files, nil
}

func newCertPool(certificates []*x509.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, certificate := range certificates {
		pool.AddCert(certificate)
	}
	return pool
}

// loadToken never quotes the file in an error.
func loadToken(path string) (*string, error) {
	content, isTooOpen, err := readFile(path)
	token := strings.TrimSpace(string(content))
	switch {
	case err != nil:
		return nil, err
	case token == "":
		return nil, configError("%s is empty: there is no token in it", path)
	case token[0] == '{' || token[0] == '"':
		return nil, configError("%s is JSON: save only the token, as `jq -r` prints it", path)
	case strings.HasPrefix(token, "-----BEGIN "):
		return nil, configError("%s holds a certificate or a key in PEM, not a token", path)
	case len(token) > tokenBytesMax:
		return nil, configError("%s is longer than any token; the limit is 8 KiB", path)
	case strings.ContainsFunc(token, func(r rune) bool { return r <= ' ' || r > '~' }):
		return nil, configError("%s must hold only the token, as one word on one line", path)
	// Only access keys: the other forms soon expire, and Kubernetes mounts its JWTs with mode 0644.
	case isTooOpen && strings.HasPrefix(token, "claviger_") && strings.Count(token, "_") == 2:
		return nil, configError("%s: other users can read this access key; %s", path, tooOpenAdvice)
	}

	return &token, nil
}
