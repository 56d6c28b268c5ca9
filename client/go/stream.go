// Files and pipes of any size, encrypted in this process with a message key from a node (docs/formats.md, section 9).

package claviger

import (
	"bytes"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"encoding/binary"
	"fmt"
	"io"
	"math"

	pb "example.org/claviger.git/client/go/clavigerv1"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	headerBytes = 112
	chunkBytes  = 65_536 // of plaintext, in every chunk but the last
	tagBytes    = 16
	// The longest output of Encrypt.
	messageBytesMax = headerBytes + 65_536 + tagBytes
	// Byte 5 of a header.
	suiteMessage = 1
	suiteStream  = 2
)

// NewEncryptingReader returns the ciphertext of all of plaintext, in constant memory. A node gives a key for this one ciphertext;
// the data is not sent. If plaintext fails, the reader returns that error, and what it gave before does not decrypt as a whole.
//
// The client's deadline covers only the call for the key. The reader fails at its next chunk when ctx has ended.
func (c *Client) NewEncryptingReader(ctx context.Context, key string, plaintext io.Reader, ec EncryptionContext) (io.Reader, error) {
	var answer interface {
		messageKey
		GetHeader() []byte
	}
	answer, err := c.crypto.GenerateFileKey(ctx, &pb.GenerateFileKeyRequest{Name: c.fullKeyName(key), Context: ec.pairs()})
	if status.Code(err) == codes.Unimplemented { // nodes of 0.2.0
		answer, err = c.crypto.GenerateMessageKey(ctx, &pb.GenerateMessageKeyRequest{Name: c.fullKeyName(key), Context: ec.pairs()})
	}
	if err != nil {
		return nil, err
	}
	return newChunkReader(ctx, plaintext, answer.GetHeader(), answer, true)
}

// NewDecryptingReader reads the header of ciphertext, and returns the plaintext, in constant memory. It also takes the output of
// [Client.Encrypt], which "claviger encrypt" writes for files of up to 64 KiB.
//
// Every byte from the reader is authenticated, but only [io.EOF] says that nothing is missing: a damaged or cut ciphertext ends
// with [ErrUndecryptable]. So read to the end before you act on the plaintext; write a file under another name, then rename it.
// Deadlines are as for [Client.NewEncryptingReader].
func (c *Client) NewDecryptingReader(ctx context.Context, key string, ciphertext io.Reader, ec EncryptionContext) (io.Reader, error) {
	header := make([]byte, headerBytes)
	n, err := fill(ciphertext, header)
	if err != nil {
		return nil, err
	}

	if isHeader(header[:n], suiteMessage) {
		return c.decryptMessage(ctx, key, io.MultiReader(bytes.NewReader(header), ciphertext), ec)
	}
	if !isHeader(header[:n], suiteStream) {
		return nil, newError(codes.InvalidArgument, ErrUndecryptable,
			"the input does not begin with the header of a ciphertext: it is cut, in Base64, or of another format")
	}

	answer, err := c.crypto.OpenMessageKey(ctx, &pb.OpenMessageKeyRequest{Name: c.fullKeyName(key), Context: ec.pairs(), Header: header})
	if err != nil {
		return nil, err
	}
	return newChunkReader(ctx, ciphertext, header, answer, false)
}

func (c *Client) decryptMessage(ctx context.Context, key string, ciphertext io.Reader, ec EncryptionContext) (io.Reader, error) {
	message, err := io.ReadAll(io.LimitReader(ciphertext, messageBytesMax+1))
	if err != nil {
		return nil, err
	}
	if len(message) > messageBytesMax {
		return nil, newError(codes.InvalidArgument, ErrUndecryptable, "the ciphertext is damaged: it is longer than its header allows")
	}
	plaintext, err := c.Decrypt(ctx, key, message, ec)
	if err != nil {
		return nil, err
	}
	return &chunkReader{unread: plaintext, err: io.EOF}, nil
}

// isHeader accepts the formats 1 and 2 without flags.
func isHeader(h []byte, suite byte) bool {
	return len(h) == headerBytes && string(h[:4]) == "CLAV" && (h[4] == 1 || h[4] == 2) && bytes.Equal(h[5:8], []byte{suite, 0, 0})
}

type messageKey interface {
	GetMessageKey() []byte
	GetAssociatedData() []byte
}

// chunkReader seals or opens the chunks of its source, one at a time.
type chunkReader struct {
	ctx            context.Context
	source         io.Reader
	isSealing      bool
	aead           cipher.AEAD
	associatedData []byte
	nonce          [12]byte // prefix 7, u32 number, u8 last
	number         uint64
	input          []byte // one chunk and one byte more, which shows that the chunk is not the last
	output         []byte
	unread         []byte
	err            error // follows unread
}

func newChunkReader(ctx context.Context, source io.Reader, header []byte, key messageKey, isSealing bool) (io.Reader, error) {
	defer clear(key.GetMessageKey())
	if !isHeader(header, suiteStream) || len(key.GetMessageKey()) != 32 || len(key.GetAssociatedData()) != 32 {
		return nil, unreadableAnswer()
	}

	block, err := aes.NewCipher(key.GetMessageKey())
	if err != nil {
		return nil, err
	}
	r := &chunkReader{ctx: ctx, source: source, isSealing: isSealing, associatedData: key.GetAssociatedData()}
	if r.aead, err = cipher.NewGCM(block); err != nil {
		return nil, err
	}

	copy(r.nonce[:], header[68:75])
	r.input = make([]byte, chunkBytes+tagBytes+1)
	r.output = make([]byte, 0, chunkBytes+tagBytes)
	if isSealing {
		r.input = r.input[:chunkBytes+1]
		r.unread = header
	}
	return r, nil
}

// Format keeps the buffers out of logs.
func (r *chunkReader) Format(f fmt.State, _ rune) { io.WriteString(f, "[claviger stream]") }

func (r *chunkReader) Read(p []byte) (int, error) {
	if len(r.unread) == 0 && r.err == nil {
		r.unread, r.err = r.nextChunk()
	}
	if len(r.unread) == 0 {
		return 0, r.err
	}
	n := copy(p, r.unread)
	r.unread = r.unread[n:]
	return n, nil
}

// WriteTo saves io.Copy a copy of each chunk.
func (r *chunkReader) WriteTo(w io.Writer) (written int64, err error) {
	for {
		if len(r.unread) > 0 {
			n, err := w.Write(r.unread)
			written += int64(n)
			r.unread = r.unread[n:]
			if err == nil && len(r.unread) > 0 {
				err = io.ErrShortWrite
			}
			if err != nil {
				return written, err
			}
		}

		if r.err == io.EOF {
			return written, nil
		} else if r.err != nil {
			return written, r.err
		}
		r.unread, r.err = r.nextChunk()
	}
}

// nextChunk returns the last chunk together with io.EOF.
func (r *chunkReader) nextChunk() (chunk []byte, err error) {
	if err := r.ctx.Err(); err != nil {
		return nil, err
	}
	if r.number > math.MaxUint32 {
		return nil, newError(codes.InvalidArgument, "too_long", "a stream has at most 256 TiB")
	}

	kept := int(min(r.number, 1)) // the byte behind the previous chunk
	n, err := fill(r.source, r.input[kept:])
	if err != nil {
		return nil, err
	}

	size := len(r.input) - 1
	input := r.input[:min(kept+n, size)]
	isLast := kept+n <= size

	binary.BigEndian.PutUint32(r.nonce[7:], uint32(r.number))
	if isLast {
		r.nonce[11] = 1
	}

	if r.isSealing {
		chunk = r.aead.Seal(r.output, r.nonce[:], input, r.associatedData)
	} else if chunk, err = r.aead.Open(r.output, r.nonce[:], input, r.associatedData); err != nil || len(chunk) == 0 && r.number > 0 {
		// Only an empty plaintext has an empty chunk.
		return nil, newError(codes.InvalidArgument, ErrUndecryptable, fmt.Sprintf(
			"the ciphertext is damaged, cut, or of another context: it fails after %d bytes of plaintext", r.number*chunkBytes))
	}

	r.input[0] = r.input[size]
	r.number++
	if isLast {
		return chunk, io.EOF
	}
	return chunk, nil
}

// fill reads until the buffer is full or the source ends. io.ReadFull would not tell that end from a source's own
// io.ErrUnexpectedEOF, and a broken download would be encrypted as if it were whole.
func fill(source io.Reader, buffer []byte) (filled int, err error) {
	for filled < len(buffer) && err == nil {
		var n int
		n, err = source.Read(buffer[filled:])
		filled += n
	}
	if err == io.EOF {
		return filled, nil
	}
	return filled, err
}
