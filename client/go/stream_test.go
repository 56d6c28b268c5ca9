// Streams against docs/vectors, and with every kind of damage.

package claviger

import (
	"bytes"
	"context"
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	pb "example.org/claviger.git/client/go/clavigerv1"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func patternBytes(length int) []byte {
	data := make([]byte, length)
	for i := range data {
		data[i] = byte(i % 251)
	}
	return data
}

type streamVector struct {
	PlaintextBytes int    `json:"plaintext_bytes"`
	SHA256         string `json:"stream_sha256"`
	Head           string
	Context        [][]string
}

// deriveMessageKey does a node's part of docs/formats.md, section 9. Format 2 has no tenant.
func deriveMessageKey(secret, tenant, header []byte, pairs [][]string) messageKey {
	slices.SortFunc(pairs, func(a, b []string) int { return strings.Compare(a[0], b[0]) })
	encoded := binary.BigEndian.AppendUint32(nil, uint32(len(pairs)))
	for _, text := range slices.Concat(pairs...) {
		encoded = append(binary.BigEndian.AppendUint32(encoded, uint32(len(text))), text...)
	}
	label, fields := "claviger/v1/message", [][]byte{header[:68]}
	if tenant != nil {
		fields = append(fields, tenant)
	}
	if digest := sha256.Sum256(encoded); header[75] == 1 {
		label, fields = "claviger/v1/bound-message", append(fields, digest[:])
	}
	info := slices.Concat([]byte(label), []byte{0, byte(len(fields))}, slices.Concat(fields...), []byte{0, 0, 2, 0})
	associated := sha256.Sum256(slices.Concat([]byte("claviger/v1/aad\x00"), header, tenant, encoded))
	return &pb.OpenMessageKeyResponse{MessageKey: must(hkdf.Expand(sha256.New, secret, string(info), 32)), AssociatedData: associated[:]}
}

func TestStreamsMatchTheVectors(t *testing.T) {
	type streams struct {
		Unbound []streamVector `json:"streams"`
		Bound   []streamVector `json:"bound_streams"`
	}
	var vectors struct {
		streams
		Format2  streams `json:"format_2"`
		Material struct{ Secret, Tenant string }
	}
	must(0, json.Unmarshal(must(os.ReadFile("../../docs/vectors/v1.json")), &vectors))
	for list, all := range [][]streamVector{vectors.Unbound, vectors.Bound, vectors.Format2.Unbound, vectors.Format2.Bound} {
		if len(all) == 0 {
			t.Errorf("list %d has no vectors", list)
		}
		for i, vector := range all {
			header, plaintext := must(hex.DecodeString(vector.Head)), patternBytes(vector.PlaintextBytes)
			var tenant []byte
			if header[4] == 1 {
				tenant = must(hex.DecodeString(vectors.Material.Tenant))
			}
			transform := func(input []byte, isSealing bool) []byte {
				key := deriveMessageKey(must(hex.DecodeString(vectors.Material.Secret)), tenant, header, vector.Context)
				return must(io.ReadAll(must(newChunkReader(t.Context(), bytes.NewReader(input), header, key, isSealing))))
			}
			sealed := transform(plaintext, true)
			if fmt.Sprintf("%x", sha256.Sum256(sealed)) != vector.SHA256 || !bytes.Equal(transform(sealed[headerBytes:], false), plaintext) {
				t.Errorf("list %d, vector %d differs", list, i)
			}
		}
	}
}

var testHeader = append([]byte("CLAV\x01\x02\x00\x00"), make([]byte, headerBytes-8)...)

func newTestReader(ctx context.Context, source io.Reader, isSealing bool) *chunkReader {
	key := &pb.OpenMessageKeyResponse{MessageKey: patternBytes(32), AssociatedData: patternBytes(32)}
	return must(newChunkReader(ctx, source, testHeader, key, isSealing)).(*chunkReader)
}

func sealChunks(t *testing.T, plaintext []byte) []byte {
	return must(io.ReadAll(newTestReader(t.Context(), bytes.NewReader(plaintext), true)))[headerBytes:]
}

func TestStreamsTakeSourcesThatReadInPieces(t *testing.T) {
	for _, length := range []int{0, 1, chunkBytes - 1, chunkBytes, chunkBytes + 1, 2 * chunkBytes} {
		plaintext := patternBytes(length)
		source := iotest.DataErrReader(iotest.HalfReader(bytes.NewReader(sealChunks(t, plaintext))))
		if err := iotest.TestReader(newTestReader(t.Context(), source, false), plaintext); err != nil {
			t.Errorf("%d bytes: %.200v", length, err)
		}
	}
}

func TestDamagedStreamsYieldOnlyTheChunksBeforeTheDamage(t *testing.T) {
	const size = chunkBytes + tagBytes
	plaintext := patternBytes(3*chunkBytes + 100)
	whole := sealChunks(t, plaintext)
	flipped := slices.Clone(whole)
	flipped[size+7] ^= 1
	r := newTestReader(t.Context(), nil, true)
	r.nonce[10], r.nonce[11] = 1, 1
	emptyLastChunk := r.aead.Seal(nil, r.nonce[:], nil, r.associatedData)
	for name, c := range map[string]struct {
		chunks     []byte
		goodChunks int
	}{
		"only a header":      {nil, 0},
		"cut inside a tag":   {whole[:size+5], 1},
		"cut between chunks": {whole[:2*size], 1},
		"last byte missing":  {whole[:len(whole)-1], 3},
		"a byte appended":    {slices.Concat(whole, []byte{0}), 3},
		"a bit flipped":      {flipped, 1},
		"a chunk removed":    {whole[size:], 0},
		"a chunk repeated":   {slices.Concat(whole[:size], whole), 1},
		"empty last chunk":   {slices.Concat(whole[:size], emptyLastChunk), 1},
	} {
		for _, wrap := range []func(io.Reader) io.Reader{iotest.HalfReader, func(r io.Reader) io.Reader { return r }} {
			var got bytes.Buffer
			reader := wrap(newTestReader(t.Context(), bytes.NewReader(c.chunks), false))
			_, err := io.Copy(&got, reader)
			_, again := reader.Read(make([]byte, 8))
			if !errors.Is(err, ErrUndecryptable) || again != err || !bytes.Equal(got.Bytes(), plaintext[:c.goodChunks*chunkBytes]) {
				t.Errorf("%s: %d bytes, then %v, then %v", name, got.Len(), err, again)
			}
		}
	}
}

func TestABrokenSourceIsNotSealedAsWhole(t *testing.T) {
	source := io.MultiReader(bytes.NewReader(patternBytes(chunkBytes+9)), iotest.ErrReader(io.ErrUnexpectedEOF))
	sealed, err := io.ReadAll(newTestReader(t.Context(), source, true))
	_, opening := io.ReadAll(newTestReader(t.Context(), bytes.NewReader(sealed[headerBytes:]), false))
	if err != io.ErrUnexpectedEOF || !errors.Is(opening, ErrUndecryptable) {
		t.Errorf("sealing: %v; opening: %v", err, opening)
	}
}

func TestAStreamEndsWithItsContextAndBeforeItsNonceWraps(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := io.ReadAll(newTestReader(ctx, strings.NewReader("x"), true)); err != context.Canceled {
		t.Error(err)
	}
	r := newTestReader(t.Context(), strings.NewReader("x"), true)
	r.number = 1 << 32
	if _, err := io.ReadAll(r); !errors.Is(err, Reason("too_long")) {
		t.Error(err)
	}
}
