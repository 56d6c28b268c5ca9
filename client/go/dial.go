// Opens a connection to a node: TCP, TLS 1.3 with the check of the node's certificate, and HTTP/2.

package claviger

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
)

const (
	connectTimeout = 2 * time.Second
	// The longest answer holds the cluster's whole config chain.
	answerBytesMax = 256 << 20
)

var defaultDialOptions = []grpc.DialOption{
	grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 5 * time.Second, PermitWithoutStream: true}),
	grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(answerBytesMax)),
}

var nodeURIPattern = regexp.MustCompile(`^spiffe://([^/]+)/claviger/node/(?:0|[1-9][0-9]*)$`)

// verifyNode accepts a certificate of the authority whose only URI names a node. The address proves nothing: callers have
// certificates from the same authority. Only a port for tokens may show a certificate without a URI, for its host name.
func verifyNode(chain []*x509.Certificate, files *tlsFiles, host, domain string) error {
	leaf := chain[0]
	if _, err := leaf.Verify(x509.VerifyOptions{Roots: files.roots, Intermediates: newCertPool(chain[1:])}); err != nil {
		if errors.As(err, new(x509.UnknownAuthorityError)) {
			return errors.New("its certificate is not from the configured CA")
		}
		return fmt.Errorf("its certificate is refused: %w", err)
	}

	switch {
	case leaf.IsCA:
		return errors.New("its certificate is a CA certificate")
	case len(leaf.URIs) == 0 && files.own == nil && domain == "":
		return leaf.VerifyHostname(host)
	case len(leaf.URIs) != 1:
		return errors.New("its certificate must have exactly one URI")
	}

	switch parts := nodeURIPattern.FindStringSubmatch(leaf.URIs[0].String()); {
	case parts == nil:
		return errors.New("its certificate is not a node's")
	case domain != "" && parts[1] != domain:
		return errors.New("its certificate belongs to another trust domain")
	}
	return nil
}

// dial does the handshake before gRPC gets the socket. So errors keep their types, and gRPC neither reconnects nor backs off by itself.
func (n *node) dial(ctx context.Context, remote string, files *tlsFiles) (*grpc.ClientConn, *Error) {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()

	host, _, _ := net.SplitHostPort(n.address)
	dialer := tls.Dialer{Config: &tls.Config{
		ServerName:         host,
		MinVersion:         tls.VersionTLS13,
		NextProtos:         []string{"h2"},
		InsecureSkipVerify: true, // VerifyConnection replaces the check of the host name
		VerifyConnection:   func(s tls.ConnectionState) error { return verifyNode(s.PeerCertificates, files, host, n.domain) },
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			if files.own == nil {
				return nil, errors.New("this port requires a certificate; tokens work only at the port in `[tokens] grpc`")
			}
			return files.own, nil
		},
	}}

	raw, err := dialer.DialContext(ctx, "tcp", remote)
	if err != nil {
		return nil, connectError(err)
	}

	socket := &alertRecorder{Conn: raw}
	var isTaken atomic.Bool
	required := []grpc.DialOption{
		grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) {
			if isTaken.Swap(true) {
				return nil, net.ErrClosed
			}
			return socket, nil
		}),
		grpc.WithTransportCredentials(insecure.NewCredentials()), // the socket has TLS already
		grpc.WithDisableRetry(),
	}

	conn, err := grpc.NewClient("passthrough:///"+n.address, slices.Concat(defaultDialOptions, n.dialOptions, required)...)
	if err == nil {
		if err = awaitReady(ctx, conn); err == nil {
			return conn, nil
		}
		conn.Close()
	}
	socket.Close()

	if files.own == nil {
		return nil, connectError(err)
	}

	own := files.own.Leaf
	now := time.Now()
	if alert := socket.alert.Load(); alert != nil {
		err = alert.Err
	} else if now.After(own.NotBefore) && now.Before(own.NotAfter) { // otherwise the alert was lost
		return nil, connectError(err)
	}
	return nil, newError(codes.Unauthenticated, "unauthenticated", fmt.Sprintf(
		"%s does not accept your certificate (%v): its issuer is %q, it is valid from %s to %s, and this machine's clock says %s",
		n.address, err, own.Issuer, own.NotBefore.Format(time.RFC3339), own.NotAfter.Format(time.RFC3339), now.UTC().Format(time.RFC3339)))
}

func awaitReady(ctx context.Context, conn *grpc.ClientConn) error {
	for state := conn.GetState(); state != connectivity.Ready; state = conn.GetState() {
		conn.Connect()
		if state == connectivity.TransientFailure {
			return errors.New("it closed the connection, or does not speak HTTP/2")
		}
		if !conn.WaitForStateChange(ctx, state) {
			return ctx.Err()
		}
	}
	return nil
}

func connectError(cause error) *Error {
	if errors.Is(cause, context.DeadlineExceeded) {
		err := newError(codes.Unavailable, ErrUnreachable, "timed out while connecting")
		err.isDialTimeout = true
		return err
	}
	return newError(codes.Unavailable, ErrUnreachable, "cannot connect: "+cause.Error())
}

// alertRecorder keeps the alert with which a node refuses the caller's certificate. In TLS 1.3 it arrives after the handshake,
// and gRPC reports only that the connection broke.
type alertRecorder struct {
	net.Conn
	alert atomic.Pointer[net.OpError]
}

func (r *alertRecorder) Read(p []byte) (int, error) {
	n, err := r.Conn.Read(p)
	// crypto/tls does not export the type of a received alert.
	if alert, ok := errors.AsType[*net.OpError](err); ok && alert.Op == "remote error" {
		if text := alert.Err.Error(); strings.Contains(text, "certificate") || strings.Contains(text, "access denied") {
			r.alert.Store(alert)
		}
	}
	return n, err
}

// Write reads once after a failure: the node may have sent its alert before it closed the connection.
func (r *alertRecorder) Write(p []byte) (int, error) {
	n, err := r.Conn.Write(p)
	if err != nil {
		r.Read(make([]byte, 1))
	}
	return n, err
}
