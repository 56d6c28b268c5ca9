// What only the Go library has, against scripted servers: contexts, the stubs' calls and streams, errors.Is, and crypto.Signer.

package claviger

import (
	"bytes"
	"context"
	"crypto"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	pb "example.org/claviger.git/client/go/clavigerv1"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
)

// serve starts a server with a node's certificate, and returns its address. It knows no health check.
func serve(t *testing.T, handle func(method string, stream grpc.ServerStream) error) string {
	server := grpc.NewServer(
		grpc.Creds(credentials.NewTLS(&tls.Config{
			Certificates: []tls.Certificate{*issue(authority, time.Hour, nodeURI)},
			ClientAuth:   tls.RequireAndVerifyClientCert, ClientCAs: newCertPool([]*x509.Certificate{authority.Leaf}),
		})),
		grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
			method, _ := grpc.MethodFromServerStream(stream)
			if strings.Contains(method, "Health") {
				return status.Error(codes.Unimplemented, "")
			}
			return handle(method, stream)
		}))
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	go server.Serve(listener)
	t.Cleanup(server.Stop)
	return listener.Addr().String()
}

func connect(t *testing.T, addr string) *Client {
	client := must(New(configFor(t, addr, issue(authority, time.Hour, callerURI))))
	t.Cleanup(func() { client.Close() })
	return client
}

func refusal(code codes.Code, reason Reason) error {
	return must(status.New(code, "scripted").WithDetails(&errdetails.ErrorInfo{Reason: string(reason), Domain: "claviger"})).Err()
}

func TestASilentNodeAndTheNextGetOneRequestID(t *testing.T) {
	ids, abandoned := make(chan []byte, 2), make(chan struct{})
	var count atomic.Int32
	handle := func(_ string, stream grpc.ServerStream) error {
		var request pb.DisableKeyRequest
		stream.RecvMsg(&request)
		if ids <- request.RequestId; count.Add(1) == 1 {
			<-stream.Context().Done()
			close(abandoned)
		}
		return stream.SendMsg(&pb.DisableKeyResponse{Revision: 7})
	}
	client, request := connect(t, serve(t, handle)+","+serve(t, handle)), &pb.DisableKeyRequest{}
	response := must(pb.NewKeysClient(client).DisableKey(t.Context(), request))
	<-abandoned
	if first := <-ids; len(first) != 16 || !bytes.Equal(first, <-ids) || request.RequestId != nil || response.Revision != 7 || client.Revision() != 7 {
		t.Errorf("id %x, request %v, response %v, revision %d", first, request, response, client.Revision())
	}
}

func TestAnUnsafeCallIsRepeatedOnlyIfTheNodeDidNothing(t *testing.T) {
	for reason, want := range map[Reason]int32{ErrSealed: 2 * (1 + reconnectsMax), reasonUnknown: 1} {
		var count atomic.Int32
		handle := func(string, grpc.ServerStream) error {
			count.Add(1)
			return refusal(codes.Unavailable, reason)
		}
		client := connect(t, serve(t, handle)+","+serve(t, handle))
		_, err := pb.NewClusterClient(client).TransferLeader(t.Context(), &pb.TransferLeaderRequest{})
		if count.Load() != want || !errors.Is(err, reason) || !errors.Is(err, ErrUnavailable) || errors.Is(err, ErrRefused) || status.Code(err) != codes.Unavailable {
			t.Errorf("%s: sent %d times: %v", reason, count.Load(), err)
		}
	}
}

func TestACallEndsWithItsContextOrItsClient(t *testing.T) {
	arrived := make(chan struct{}, 16)
	client := connect(t, serve(t, func(_ string, stream grpc.ServerStream) error {
		arrived <- struct{}{}
		<-stream.Context().Done()
		return refusal(codes.DeadlineExceeded, ErrDeadline)
	}))
	ctx, cancel := context.WithCancel(t.Context())
	go func() { <-arrived; cancel() }()
	if _, err := client.GetKey(ctx, "k"); err != context.Canceled {
		t.Error(err)
	}
	ctx, cancel = context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if _, err := client.GetKey(ctx, "k"); !errors.Is(err, context.DeadlineExceeded) || !errors.Is(err, ErrUnavailable) {
		t.Error(err)
	}
	if _, err := client.Encrypt(t.Context(), "k", nil, EncryptionContext{"id": "\xff"}); !errors.Is(err, ErrRefused) {
		t.Error(err)
	}
	client.Close()
	if _, err := client.GetKey(t.Context(), "k"); !errors.Is(err, ErrConfig) {
		t.Error(err)
	}
}

func TestARefusedCertificateIsDeniedUntilItsFileIsReplaced(t *testing.T) {
	denied, renewed := issue(authority, time.Hour, callerURI), issue(authority, time.Hour, callerURI)
	config := configFor(t, serve(t, func(_ string, stream grpc.ServerStream) error {
		caller, _ := peer.FromContext(stream.Context())
		if caller.AuthInfo.(credentials.TLSInfo).State.PeerCertificates[0].Equal(denied.Leaf) {
			return refusal(codes.PermissionDenied, "denied")
		}
		return stream.SendMsg(&pb.GetKeyResponse{})
	}), denied)
	client := must(New(config))
	defer client.Close()
	for i, own := range []*tls.Certificate{issue(authority, -time.Hour, callerURI), issue(issue(nil, time.Hour), time.Hour, callerURI), denied, renewed} {
		must(0, os.WriteFile(config.CertFile, []byte(certificatePEM(own)+keyPEM(own)), 0o600))
		if _, err := client.GetKey(t.Context(), "k"); own == renewed && err != nil || own != renewed && !errors.Is(err, ErrDenied) {
			t.Errorf("certificate %d: %v", i, err)
		}
	}
}

func TestAStreamOutlivesTheReplacementOfItsConnection(t *testing.T) {
	client := connect(t, serve(t, func(_ string, stream grpc.ServerStream) error {
		var request pb.PipelineRequest
		stream.RecvMsg(&request)
		return stream.SendMsg(&pb.PipelineResponse{Id: request.Id})
	}))
	stream := must(pb.NewCryptoClient(client).Pipeline(t.Context()))
	n := client.near[0]
	old := n.current
	n.forget(old)
	must(0, stream.Send(&pb.PipelineRequest{Id: 5}))
	if response, err := stream.Recv(); response.GetId() != 5 {
		t.Fatal(err)
	}
	if _, err := stream.Recv(); err != io.EOF {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if old.isReady() && !old.conn.WaitForStateChange(ctx, connectivity.Ready) {
		t.Error("the old connection stays open after its last stream")
	}
}

// answerWithoutFileKeys acts as a node of 0.2.0.
func answerWithoutFileKeys(method string, stream grpc.ServerStream) error {
	if method != pb.Crypto_GenerateMessageKey_FullMethodName {
		return status.Error(codes.Unimplemented, "")
	}
	return stream.SendMsg(&pb.GenerateMessageKeyResponse{Header: testHeader, MessageKey: patternBytes(32), AssociatedData: patternBytes(32)})
}

func TestFilesAreEncryptedAtNodesWithoutFileKeys(t *testing.T) {
	client := connect(t, serve(t, answerWithoutFileKeys))
	sealed := must(io.ReadAll(must(client.NewEncryptingReader(t.Context(), "k", strings.NewReader("text"), nil))))
	if !bytes.Equal(sealed[headerBytes:], sealChunks(t, []byte("text"))) {
		t.Error("the ciphertext differs")
	}
}

func TestSignerIssuesACertificateWithItsOwnVersion(t *testing.T) {
	key := authority.PrivateKey.(crypto.Signer)
	client := connect(t, serve(t, func(method string, stream grpc.ServerStream) error {
		if method == pb.Keys_GetPublicKey_FullMethodName {
			public := pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: authority.Leaf.RawSubjectPublicKeyInfo})
			return stream.SendMsg(&pb.GetPublicKeyResponse{Pem: string(public), Version: 3, Algorithm: pb.Algorithm_ALGORITHM_EC_SIGN_P256_SHA256})
		}
		var request pb.SignVersionRequest
		if stream.RecvMsg(&request); request.Version != 3 || request.Name != "tenants/default/keys/ca" {
			return refusal(codes.InvalidArgument, "bad_version")
		}
		return stream.SendMsg(&pb.SignResponse{Signature: must(key.Sign(rand.Reader, request.Digest, crypto.SHA256))})
	}))
	leaf := issue(&tls.Certificate{Leaf: authority.Leaf, PrivateKey: must(client.NewSigner(t.Context(), "ca", 0))}, time.Hour).Leaf
	if err := leaf.CheckSignatureFrom(authority.Leaf); err != nil {
		t.Error(err)
	}
}

func TestSignerRefusesOptionsThatItsKeyCannotFollow(t *testing.T) {
	pss, pkcs1, eddsa := signatureScheme{"PS256", crypto.SHA256}, signatureScheme{"RS256", crypto.SHA256}, signatureScheme{"EdDSA", 0}
	for i, c := range []struct {
		scheme    signatureScheme
		options   crypto.SignerOpts
		isAllowed bool
	}{
		{pss, &rsa.PSSOptions{Hash: crypto.SHA256, SaltLength: rsa.PSSSaltLengthEqualsHash}, true},
		{pss, &rsa.PSSOptions{Hash: crypto.SHA256, SaltLength: 20}, false},
		{pss, crypto.SHA256, false},
		{pkcs1, crypto.SHA256, true},
		{pkcs1, crypto.SHA3_256, false},
		{pkcs1, &rsa.PSSOptions{Hash: crypto.SHA256}, false},
		{eddsa, crypto.Hash(0), true},
		{eddsa, crypto.SHA512, false},
		{eddsa, &ed25519.Options{Context: "x"}, false},
	} {
		if c.scheme.allows(c.options) != c.isAllowed {
			t.Errorf("case %d", i)
		}
	}
}

func TestAWrappedRequestAsksForTheNewestRevision(t *testing.T) {
	client := connect(t, serve(t, func(_ string, stream grpc.ServerStream) error {
		var outer pb.SignWithOptionsRequest
		if stream.RecvMsg(&outer); outer.Request.GetRead().GetMinRevision() != 7 {
			t.Error(&outer)
		}
		return stream.SendMsg(&pb.SignResponse{})
	}))
	client.AtLeast(7)
	must(pb.NewCryptoClient(client).SignWithOptions(t.Context(), &pb.SignWithOptionsRequest{Request: &pb.SignVersionRequest{}}))
}

func TestSecretsAreNotPrinted(t *testing.T) {
	var printed strings.Builder
	secret := Secret("\x7b\x7b\x7b")
	reader := newTestReader(t.Context(), bytes.NewReader(sealChunks(t, secret)), false)
	reader.Read(make([]byte, 1))
	for _, value := range []any{secret, &DataKey{Plaintext: secret}, []Result[Secret]{{Value: secret}}, EncryptItem{Plaintext: secret}, reader} {
		fmt.Fprintf(&printed, "%v %+v %#v %s %x", value, value, value, value, value)
		slog.New(slog.NewJSONHandler(&printed, nil)).Info("", "value", value)
	}
	for _, form := range []string{"123 123", "7b7b7b", "0x7b,", "{{{", strings.Trim(string(must(json.Marshal([]byte(secret)))), `"`)} {
		if strings.Contains(printed.String(), form) {
			t.Errorf("the output has %q", form)
		}
	}
}

func TestFilesAreEncryptedWhileTheFirstUpgradedNodeIsSealed(t *testing.T) {
	upgraded := serve(t, func(string, grpc.ServerStream) error { return refusal(codes.Unavailable, ErrSealed) })
	client := connect(t, upgraded+";"+serve(t, answerWithoutFileKeys))
	if _, err := client.NewEncryptingReader(t.Context(), "k", strings.NewReader("text"), nil); err != nil {
		t.Error(err)
	}
}

func TestSmallFilesOfTheCommandLineAreDecrypted(t *testing.T) {
	message := append([]byte("CLAV\x01\x01\x00\x00"), patternBytes(messageBytesMax-8)...)
	client := connect(t, serve(t, func(method string, stream grpc.ServerStream) error {
		var request pb.DecryptRequest
		if stream.RecvMsg(&request); method != pb.Crypto_Decrypt_FullMethodName || !bytes.Equal(request.Ciphertext, message) || len(request.Context) != 1 {
			return refusal(codes.InvalidArgument, "bad_request")
		}
		return stream.SendMsg(&pb.DecryptResponse{Plaintext: []byte("text")})
	}))
	ec := EncryptionContext{"id": "1"}
	if plaintext := must(io.ReadAll(must(client.NewDecryptingReader(t.Context(), "k", bytes.NewReader(message), ec)))); string(plaintext) != "text" {
		t.Errorf("%q", plaintext)
	}
	if _, err := client.NewDecryptingReader(t.Context(), "k", bytes.NewReader(append(message, 0)), ec); !errors.Is(err, ErrUndecryptable) {
		t.Error(err)
	}
}

func TestUsesOfObjectsShareAConnectionAndAreRepeated(t *testing.T) {
	callers := make(chan string, 8)
	client := connect(t, serve(t, func(_ string, stream grpc.ServerStream) error {
		caller, _ := peer.FromContext(stream.Context())
		if callers <- caller.Addr.String(); len(callers) == 1 {
			return refusal(codes.ResourceExhausted, ErrOverloaded)
		}
		return stream.SendMsg(&pb.EncryptRawResponse{})
	}))
	if _, err := pb.NewObjectsClient(client).EncryptRaw(t.Context(), &pb.EncryptRawRequest{}); err != nil {
		t.Fatal(err)
	}
	if first, second := <-callers, <-callers; first != second {
		t.Error("the second attempt took a new connection")
	}
}

func TestANearlyExpiredContextDoesNotMoveTheClient(t *testing.T) {
	handle := func(method string, stream grpc.ServerStream) error {
		if method == pb.Keys_GetKey_FullMethodName {
			<-stream.Context().Done()
			return stream.Context().Err()
		}
		return stream.SendMsg(&pb.GenerateRandomBytesResponse{})
	}
	client := connect(t, serve(t, handle)+";"+serve(t, handle))
	near := client.near[0]
	callLate := func(answeredAt time.Time) {
		near.mu.Lock()
		near.answeredAt = answeredAt
		near.mu.Unlock()
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer cancel()
		if _, err := client.GetKey(ctx, "k"); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatal(err)
		}
	}
	// In the future, so that the answer is recent however slowly this test runs.
	soon := time.Now().Add(time.Hour)
	near.answeredAt = soon
	must(client.GenerateRandomBytes(t.Context(), 1))
	connection := near.current
	if callLate(soon); near.current != connection || (*client.order.Load())[0] != near || client.far[0].current != nil {
		t.Error("the client left a node that answers other calls")
	}
	if callLate(time.Time{}); (*client.order.Load())[0] == near {
		t.Error("the client stays with a silent node")
	}
}

func TestACallUnderWaySaysThatItsClientWasClosed(t *testing.T) {
	arrived := make(chan struct{}, 1)
	client := connect(t, serve(t, func(_ string, stream grpc.ServerStream) error {
		arrived <- struct{}{}
		<-stream.Context().Done()
		return nil
	}))
	go func() { <-arrived; client.Close() }()
	if _, err := client.GetKey(t.Context(), "k"); !errors.Is(err, ErrConfig) {
		t.Error(err)
	}
}

func TestDialOptionsSeeEachAttemptAndCannotReplaceTLS(t *testing.T) {
	var attempts atomic.Int32
	count := func(ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
		attempts.Add(1)
		return invoke(ctx, method, request, reply, conn, options...)
	}
	address, _ := balance(t, serveRefusals(t, ErrSealed), serveAnswers(t))
	config := configFor(t, address, issue(authority, time.Hour, callerURI))
	client := must(NewWithDialOptions(config, grpc.WithUnaryInterceptor(count), grpc.WithTransportCredentials(credentials.NewTLS(nil))))
	defer client.Close()
	if _, err := pb.NewSealClient(client).BeginUnseal(t.Context(), &pb.BeginUnsealRequest{}); err != nil || attempts.Load() != 2 {
		t.Errorf("%d attempts: %v", attempts.Load(), err)
	}
}
