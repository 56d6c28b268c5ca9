// The driver of the Go library: it answers one JSON request a line, as ../README.md describes.
package main

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"io"
	"log"
	"os"

	claviger "example.org/claviger.git/client/go"
	pb "example.org/claviger.git/client/go/clavigerv1"
)

type hexBytes []byte

func (h hexBytes) MarshalText() ([]byte, error) { return hex.AppendEncode(nil, h), nil }

func (h *hexBytes) UnmarshalText(text []byte) (err error) {
	*h, err = hex.AppendDecode(nil, text)
	return err
}

type request struct {
	Op, Name, Destination, Algorithm, Parent, Input, Output string
	Plaintext, Ciphertext, Data, Signature                  hexBytes
	RequestID                                               hexBytes `json:"request_id"`
	Context                                                 claviger.EncryptionContext
	NewContext                                              claviger.EncryptionContext `json:"new_context"`
	Items                                                   []request
	Length                                                  int
	JWS                                                     bool
	Version                                                 uint32
	Revision                                                uint64
}

type answer map[string]any

func main() {
	client, configErr := claviger.NewFromEnv()
	requests, answers := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for requests.More() {
		var r request
		if err := requests.Decode(&r); err != nil {
			log.Fatal(err)
		}
		result, err := answer(nil), configErr
		if err == nil {
			result, err = run(context.Background(), client, r)
		}
		if err := answers.Encode(answerOrError(result, err)); err != nil {
			log.Fatal(err)
		}
	}
}

func answerOrError(result answer, err error) answer {
	if e, ok := errors.AsType[*claviger.Error](err); ok {
		return answer{"error": answer{"kind": e.Kind, "reason": e.Reason, "message": err.Error()}}
	} else if err != nil {
		return answer{"error": answer{"kind": "io", "reason": "", "message": err.Error()}}
	}
	return result
}

func run(ctx context.Context, client *claviger.Client, r request) (answer, error) {
	switch r.Op {
	case "encrypt":
		response, err := client.Encrypt(ctx, r.Name, r.Plaintext, r.Context)
		return ciphertextAnswer(response), err
	case "decrypt":
		plaintext, err := client.Decrypt(ctx, r.Name, r.Ciphertext, r.Context)
		return plaintextAnswer(plaintext), err
	case "re_encrypt":
		response, err := client.ReEncrypt(ctx, r.reEncryptItem())
		return ciphertextAnswer(response), err
	case "encrypt_batch":
		return runBatch(ctx, r.Items, request.encryptItem, client.EncryptBatch, ciphertextAnswer)
	case "decrypt_batch":
		return runBatch(ctx, r.Items, request.decryptItem, client.DecryptBatch, plaintextAnswer)
	case "re_encrypt_batch":
		return runBatch(ctx, r.Items, request.reEncryptItem, client.ReEncryptBatch, ciphertextAnswer)
	case "generate_data_key":
		key, err := client.GenerateDataKey(ctx, r.Name, r.Context)
		if err != nil {
			return nil, err
		}
		return answer{"plaintext": hexBytes(key.Plaintext), "ciphertext": hexBytes(key.Ciphertext)}, nil
	case "random_bytes":
		data, err := client.GenerateRandomBytes(ctx, r.Length)
		return answer{"data": hexBytes(data)}, err
	case "sign":
		if r.JWS {
			return signatureAnswer(client.SignJWS(ctx, r.Name, 0, r.Data))
		}
		return signatureAnswer(client.Sign(ctx, r.Name, r.Data))
	case "sign_batch":
		return runBatch(ctx, r.Items, request.signItem, client.SignBatch, signatureFields)
	case "verify":
		return answer{}, client.Verify(ctx, r.Name, r.Version, r.Data, r.Signature)
	case "public_key":
		response, err := client.GetPublicKey(ctx, r.Name, r.Version)
		return answer{"pem": response.GetPem()}, err
	case "public_key_set":
		jwks, err := client.GetPublicKeySet(ctx, r.Name)
		return answer{"jwks": jwks}, err
	case "create_key":
		algorithm := pb.Algorithm(pb.Algorithm_value[r.Algorithm])
		return keyAnswer(client.CreateKey(ctx, &pb.CreateKeyRequest{Name: r.Name, Algorithm: algorithm, RequestId: r.RequestID}))
	case "get_key":
		return keyAnswer(client.GetKey(ctx, r.Name))
	case "rotate_key":
		return keyAnswer(client.RotateKey(ctx, r.Name))
	case "destroy_key":
		_, err := client.DestroyKey(ctx, r.Name)
		return answer{}, err
	case "list_keys":
		names := []string{}
		for key, err := range client.ListKeys(ctx, r.Parent) {
			if err != nil {
				return nil, err
			}
			names = append(names, key.Name)
		}
		return answer{"names": names}, nil
	case "encrypt_file":
		return answer{}, copyFile(ctx, r, client.NewEncryptingReader)
	case "decrypt_file":
		return answer{}, copyFile(ctx, r, client.NewDecryptingReader)
	case "revision":
		return answer{"revision": client.Revision()}, nil
	case "at_least":
		client.AtLeast(r.Revision)
		return answer{}, nil
	}
	panic("unknown op: " + r.Op)
}

func (r request) encryptItem() claviger.EncryptItem {
	return claviger.EncryptItem{Key: r.Name, Plaintext: []byte(r.Plaintext), Context: r.Context}
}

func (r request) decryptItem() claviger.DecryptItem {
	return claviger.DecryptItem{Key: r.Name, Ciphertext: r.Ciphertext, Context: r.Context}
}

func (r request) reEncryptItem() claviger.ReEncryptItem {
	return claviger.ReEncryptItem{Key: r.Name, Ciphertext: r.Ciphertext, Context: r.Context, Destination: r.Destination, NewContext: r.NewContext}
}

func (r request) signItem() claviger.SignItem {
	return claviger.SignItem{Key: r.Name, Data: []byte(r.Data), Version: r.Version}
}

func runBatch[Item, Value any](ctx context.Context, requests []request, toItem func(request) Item,
	batch func(context.Context, []Item) ([]claviger.Result[Value], error), toAnswer func(Value) answer) (answer, error) {
	var items []Item
	for _, r := range requests {
		items = append(items, toItem(r))
	}
	results, err := batch(ctx, items)
	answers := []answer{}
	for _, result := range results {
		answers = append(answers, answerOrError(toAnswer(result.Value), result.Err))
	}
	return answer{"results": answers}, err
}

type ciphertextResponse interface {
	GetCiphertext() []byte
	GetVersion() uint32
}

func ciphertextAnswer[R ciphertextResponse](response R) answer {
	return answer{"ciphertext": hexBytes(response.GetCiphertext()), "version": response.GetVersion()}
}

func plaintextAnswer(plaintext claviger.Secret) answer {
	return answer{"plaintext": hexBytes(plaintext)}
}

func signatureAnswer(response *pb.SignResponse, err error) (answer, error) {
	return signatureFields(response), err
}

func signatureFields(response *pb.SignResponse) answer {
	return answer{"signature": hexBytes(response.GetSignature()), "version": response.GetVersion()}
}

func keyAnswer(key *pb.Key, err error) (answer, error) {
	return answer{"name": key.GetName(), "primary_version": key.GetPrimaryVersion()}, err
}

func copyFile(ctx context.Context, r request, newReader func(context.Context, string, io.Reader, claviger.EncryptionContext) (io.Reader, error)) error {
	input, err := os.Open(r.Input)
	if err != nil {
		return err
	}
	defer input.Close()
	output, err := os.OpenFile(r.Output, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	reader, err := newReader(ctx, r.Name, input, r.Context)
	if err == nil {
		_, err = io.Copy(output, reader)
	}
	return errors.Join(err, output.Close())
}
