// Creates a key of each kind with step-ca's KMS library, and prints a JSON object that maps each key's URI to a self-signed certificate.
// Standard input holds the settings of ca.json.
package main

import (
	"context"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"log"
	"os"
	"time"

	"go.step.sm/crypto/kms"
	"go.step.sm/crypto/kms/apiv1"
	_ "go.step.sm/crypto/kms/awskms"
)

var algorithms = map[apiv1.SignatureAlgorithm]x509.SignatureAlgorithm{
	apiv1.ECDSAWithSHA256:  x509.ECDSAWithSHA256,
	apiv1.ECDSAWithSHA384:  x509.ECDSAWithSHA384,
	apiv1.ECDSAWithSHA512:  x509.ECDSAWithSHA512,
	apiv1.SHA256WithRSA:    x509.SHA256WithRSA,
	apiv1.SHA512WithRSAPSS: x509.SHA512WithRSAPSS,
	apiv1.PureEd25519:      x509.PureEd25519,
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	var config struct{ KMS apiv1.Options }
	if err := json.NewDecoder(os.Stdin).Decode(&config); err != nil {
		log.Fatal(err)
	}
	manager := must(kms.New(context.Background(), config.KMS))
	certificates := map[string][]byte{}
	for keyAlgorithm, algorithm := range algorithms {
		key := must(manager.CreateKey(&apiv1.CreateKeyRequest{Name: algorithm.String(), SignatureAlgorithm: keyAlgorithm}))
		signer := must(manager.CreateSigner(&key.CreateSignerRequest))
		template := &x509.Certificate{
			Subject:            pkix.Name{CommonName: algorithm.String()},
			SignatureAlgorithm: algorithm,
			NotBefore:          time.Now(),
			NotAfter:           time.Now().Add(time.Hour),
		}
		certificates[key.Name] = must(x509.CreateCertificate(rand.Reader, template, template, key.PublicKey, signer))
	}
	must(os.Stdout.Write(must(json.Marshal(certificates))))
}
