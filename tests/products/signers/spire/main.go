// Runs SPIRE's key manager aws_kms without the rest of the server. Usage: spire SERVER_CONF [KEY_TYPE]
//
// With a key type, it first generates the CA's key. It then prints the CA's public key and a signature of "svid" as JSON.
// It runs until it is killed, because the plugin deletes replaced keys in the background.
package main

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"log"
	"os"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/hcl"
	"github.com/hashicorp/hcl/hcl/ast"
	keymanager "github.com/spiffe/spire-plugin-sdk/proto/spire/plugin/server/keymanager/v1"
	config "github.com/spiffe/spire-plugin-sdk/proto/spire/service/common/config/v1"
	"github.com/spiffe/spire/pkg/common/catalog"
	"github.com/spiffe/spire/pkg/server/plugin/keymanager/awskms"
)

const keyID = "x509-CA-A"

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func readPluginData(path string) string {
	var file struct {
		Plugins ast.Node `hcl:"plugins"`
	}
	if err := hcl.Unmarshal(must(os.ReadFile(path)), &file); err != nil {
		log.Fatal(err)
	}
	plugin, found := must(catalog.PluginConfigsFromHCLNode(file.Plugins)).Find("KeyManager", "aws_kms")
	if !found {
		log.Fatalf("%s does not configure the key manager aws_kms", path)
	}
	return must(plugin.DataSource.Load())
}

func main() {
	ctx, plugin := context.Background(), awskms.New()
	plugin.SetLogger(hclog.Default())
	must(plugin.Configure(ctx, &config.ConfigureRequest{
		CoreConfiguration: &config.CoreConfiguration{TrustDomain: "example.org"},
		HclConfiguration:  readPluginData(os.Args[1]),
	}))
	if len(os.Args) > 2 {
		keyType := keymanager.KeyType(keymanager.KeyType_value[os.Args[2]])
		must(plugin.GenerateKey(ctx, &keymanager.GenerateKeyRequest{KeyId: keyID, KeyType: keyType}))
	}
	key := must(plugin.GetPublicKey(ctx, &keymanager.GetPublicKeyRequest{KeyId: keyID}))
	digest := sha256.Sum256([]byte("svid"))
	signed := must(plugin.SignData(ctx, &keymanager.SignDataRequest{
		KeyId:      keyID,
		Data:       digest[:],
		SignerOpts: &keymanager.SignDataRequest_HashAlgorithm{HashAlgorithm: keymanager.HashAlgorithm_SHA256},
	}))
	must(os.Stdout.Write(must(json.Marshal(map[string][]byte{"public_key": key.PublicKey.PkixData, "signature": signed.Signature}))))
	select {}
}
