// A program written for Amazon with the AWS SDK for Go. Only the environment points it at a node.
//
// It decrypts the blob in its argument, and prints what it made as JSON.
package main

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"log"
	"os"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/service/kms"
	"github.com/aws/aws-sdk-go-v2/service/kms/types"
	"github.com/aws/aws-sdk-go-v2/service/sts"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	ctx := context.Background()
	settings := must(config.LoadDefaultConfig(ctx))
	client := kms.NewFromConfig(settings)
	orders, release := aws.String("alias/orders"), aws.String("alias/release")
	pairs := map[string]string{"table": "größe <&>"}

	blob := must(base64.StdEncoding.DecodeString(os.Args[1]))
	opened := must(client.Decrypt(ctx, &kms.DecryptInput{CiphertextBlob: blob, EncryptionContext: pairs}))
	sealed := must(client.Encrypt(ctx, &kms.EncryptInput{KeyId: orders, Plaintext: opened.Plaintext, EncryptionContext: pairs}))
	dataKey := must(client.GenerateDataKey(ctx, &kms.GenerateDataKeyInput{KeyId: orders, KeySpec: types.DataKeySpecAes256}))
	described := must(client.DescribeKey(ctx, &kms.DescribeKeyInput{KeyId: release})).KeyMetadata
	signed := must(client.Sign(ctx, &kms.SignInput{KeyId: release, Message: opened.Plaintext, SigningAlgorithm: described.SigningAlgorithms[0]}))

	keys := 0
	for pages := kms.NewListKeysPaginator(client, &kms.ListKeysInput{Limit: aws.Int32(1)}); pages.HasMorePages(); {
		keys += len(must(pages.NextPage(ctx)).Keys)
	}
	_, err := client.DescribeKey(ctx, &kms.DescribeKeyInput{KeyId: aws.String("alias/absent")})
	var notFound *types.NotFoundException
	if !errors.As(err, &notFound) {
		log.Fatal("expected NotFoundException: ", err)
	}
	os.Stdout.Write(must(json.Marshal(map[string]any{
		"account":   must(sts.NewFromConfig(settings).GetCallerIdentity(ctx, nil)).Account,
		"blob":      sealed.CiphertextBlob,
		"data_key":  dataKey.Plaintext,
		"wrapped":   dataKey.CiphertextBlob,
		"signature": signed.Signature,
		"created":   described.CreationDate.Unix(),
		"keys":      keys,
	})))
}
