// The configuration of a client, and how it is read from the environment.

package claviger

import (
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	defaultDeadline = 10 * time.Second
	deadlineMsMax   = 600_000
)

// Config says where the nodes are and who calls them. It needs Addr, CAFile, and either CertFile with KeyFile or TokenFile.
type Config struct {
	// Addr lists the nodes as "host:port,host:port". Far nodes follow a semicolon, and are asked only while no near one answers.
	Addr string
	// CAFile holds the certificates of the authority that issues the nodes' certificates, in PEM.
	CAFile string
	// CertFile holds the caller's certificate, then its intermediates.
	CertFile string
	// KeyFile holds the certificate's private key, and may be the same file. Other users must not be able to read it.
	KeyFile string
	// TokenFile holds an access key, a login token or a JWT. Addr must then name the nodes' ports for tokens.
	TokenFile string
	// Tenant completes short key names: "invoices" means "tenants/{Tenant}/keys/invoices". Empty means "default".
	Tenant string
	// Domain is the trust domain that nodes must belong to. Empty accepts every domain of the authority.
	Domain string
	// Deadline limits each call with all its repetitions, unless its context ends earlier. Zero means 10 seconds.
	Deadline time.Duration
}

// ConfigFromEnv reads CLAVIGER_ADDR, CLAVIGER_CA, CLAVIGER_CERT, CLAVIGER_KEY_FILE, CLAVIGER_TOKEN_FILE, CLAVIGER_TENANT and
// CLAVIGER_DEADLINE_MS.
func ConfigFromEnv() (Config, error) {
	config := Config{
		Addr:      os.Getenv("CLAVIGER_ADDR"),
		CAFile:    pathFromEnv("CLAVIGER_CA"),
		CertFile:  pathFromEnv("CLAVIGER_CERT"),
		KeyFile:   pathFromEnv("CLAVIGER_KEY_FILE"),
		TokenFile: pathFromEnv("CLAVIGER_TOKEN_FILE"),
		Tenant:    os.Getenv("CLAVIGER_TENANT"),
	}

	if text := os.Getenv("CLAVIGER_DEADLINE_MS"); text != "" {
		ms, err := strconv.Atoi(text)
		if err != nil || ms < 1 || ms > deadlineMsMax {
			return Config{}, configError("CLAVIGER_DEADLINE_MS is %q: give 1 to %d milliseconds", text, deadlineMsMax)
		}
		config.Deadline = time.Duration(ms) * time.Millisecond
	}
	return config, nil
}

// pathFromEnv replaces a leading "~/". A shell does that, but not in a file of variables.
func pathFromEnv(variable string) string {
	path := os.Getenv(variable)
	if home, err := os.UserHomeDir(); err == nil && strings.HasPrefix(path, "~/") {
		return filepath.Join(home, path[2:])
	}
	return path
}

func (c Config) validate() error {
	switch {
	case c.CAFile == "":
		return configError("the nodes' CA is missing: set CLAVIGER_CA or Config.CAFile")
	case c.TokenFile != "" && (c.CertFile != "" || c.KeyFile != ""):
		return configError("both a certificate and a token are configured: remove CLAVIGER_TOKEN_FILE, or CLAVIGER_CERT and CLAVIGER_KEY_FILE")
	case c.TokenFile == "" && (c.CertFile == "" || c.KeyFile == ""):
		return configError("the caller's files are missing: set CLAVIGER_CERT and CLAVIGER_KEY_FILE, or CLAVIGER_TOKEN_FILE, or their fields in Config")
	case c.Deadline < 0:
		return configError("Config.Deadline is negative")
	}
	return nil
}

var addressPattern = regexp.MustCompile(`^(?:[\w.-]+|\[(.*:.*)\]):(\d+)$`)

// parseAddresses returns each address once. The first near of them are near nodes.
func parseAddresses(text string) (addresses []string, near int, err error) {
	// A list such as ["a:1", "b:2"]. An IPv6 address also begins with a bracket, but ends with its port.
	if text = strings.TrimSpace(text); strings.HasPrefix(text, "[") && strings.HasSuffix(text, "]") {
		text = strings.NewReplacer(`"`, " ", "'", " ").Replace(text[1 : len(text)-1])
	}

	for region, list := range strings.SplitN(text, ";", 2) {
		for address := range strings.SplitSeq(list, ",") {
			address = strings.TrimPrefix(strings.TrimSpace(address), "https://")
			if address == "" || slices.Contains(addresses, address) {
				continue
			}
			if !isAddress(address) {
				return nil, 0, configError("the address %q is not host:port: correct CLAVIGER_ADDR or Config.Addr", address)
			}
			addresses = append(addresses, address)
		}
		if region == 0 {
			near = len(addresses)
		}
	}
	if near == 0 {
		return nil, 0, configError("no near node is named: set CLAVIGER_ADDR or Config.Addr to host:port,host:port")
	}
	return addresses, near, nil
}

func isAddress(address string) bool {
	parts := addressPattern.FindStringSubmatch(address)
	if parts == nil {
		return false
	}
	port, err := strconv.ParseUint(parts[2], 10, 16)
	return err == nil && port != 0 && (parts[1] == "" || net.ParseIP(parts[1]) != nil)
}
