// Tests crypto.Signer and JWTs against `clavigerd dev`. test_signing.py runs this file.

package signing

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/rsa"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"strings"
	"testing"

	claviger "example.org/claviger.git/client/go"
	"example.org/claviger.git/client/go/clavigertest"
	pb "example.org/claviger.git/client/go/clavigerv1"
)

var (
	longestName = strings.Repeat("Kk", 64)
	hashes      = []crypto.Hash{crypto.SHA256, crypto.SHA384, crypto.SHA512}
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func startWithSigner(t *testing.T, algorithm pb.Algorithm) (*claviger.Client, crypto.Signer) {
	node := clavigertest.Start(t)
	must(node.Admin.CreateKey(t.Context(), &pb.CreateKeyRequest{Name: longestName, Algorithm: algorithm}))
	return node.App, must(node.App.NewSigner(t.Context(), longestName, 0))
}

func hashText(hash crypto.Hash, text string) []byte {
	state := hash.New()
	state.Write([]byte(text))
	return state.Sum(nil)
}

func checkJWT(t *testing.T, client *claviger.Client, alg string, signatureBytes int) (input string, signature []byte) {
	parts, decode := strings.Split(must(client.SignJWT(t.Context(), longestName, struct{}{})), "."), base64.RawURLEncoding.DecodeString
	header, signature := string(must(decode(parts[0]))), must(decode(parts[2]))
	if !strings.Contains(header, `"alg":"`+alg+`"`) || len(signature) != signatureBytes {
		t.Error(header, len(signature))
	}
	return parts[0] + "." + parts[1], signature
}

func checkRefusals(t *testing.T, signer crypto.Signer) {
	for _, options := range []crypto.SignerOpts{crypto.Hash(0), crypto.SHA3_256, &rsa.PSSOptions{Hash: crypto.SHA256, SaltLength: 20}} {
		if _, err := signer.Sign(nil, hashText(crypto.SHA256, "text"), options); !errors.Is(err, claviger.ErrRefused) {
			t.Error(options, err)
		}
	}
}

func TestAnRSASignerFollowsItsOptions(t *testing.T) {
	client, signer := startWithSigner(t, pb.Algorithm_ALGORITHM_RSA_SIGN_2048)
	public := signer.Public().(*rsa.PublicKey)
	for _, hash := range hashes {
		digest, size, longest := hashText(hash, "text"), hash.Size(), 254-hash.Size()
		must(0, rsa.VerifyPKCS1v15(public, hash, digest, must(signer.Sign(nil, digest, hash))))
		for asked, expected := range map[int]int{rsa.PSSSaltLengthEqualsHash: size, size: size, rsa.PSSSaltLengthAuto: longest, longest: longest} {
			signature := must(signer.Sign(nil, digest, &rsa.PSSOptions{Hash: hash, SaltLength: asked}))
			if err := rsa.VerifyPSS(public, hash, digest, signature, &rsa.PSSOptions{SaltLength: expected}); err != nil {
				t.Error(hash, asked, err)
			}
		}
	}
	checkRefusals(t, signer)
	input, signature := checkJWT(t, client, "PS256", 256)
	must(0, rsa.VerifyPSS(public, crypto.SHA256, hashText(crypto.SHA256, input), signature, &rsa.PSSOptions{SaltLength: 32}))
}

func TestAP521SignerTakesEachHash(t *testing.T) {
	client, signer := startWithSigner(t, pb.Algorithm_ALGORITHM_EC_SIGN_P521_SHA512)
	for _, hash := range hashes {
		if digest := hashText(hash, "text"); !ecdsa.VerifyASN1(signer.Public().(*ecdsa.PublicKey), digest, must(signer.Sign(nil, digest, hash))) {
			t.Error(hash)
		}
	}
	checkRefusals(t, signer)
	checkJWT(t, client, "ES512", 132)
}

func TestASecp256k1SignerHasItsPublicKeyInDER(t *testing.T) {
	client, signer := startWithSigner(t, pb.Algorithm_ALGORITHM_EC_SIGN_SECP256K1_SHA256)
	block, _ := pem.Decode([]byte(must(client.GetPublicKey(t.Context(), longestName, 0)).Pem))
	if !claviger.PKIXPublicKey(block.Bytes).Equal(signer.Public()) {
		t.Error(signer.Public())
	}
	signature := must(signer.Sign(nil, hashText(crypto.SHA256, "text"), crypto.SHA256))
	must(0, client.Verify(t.Context(), longestName, 1, []byte("text"), signature))
	checkJWT(t, client, "ES256K", 64)
}
