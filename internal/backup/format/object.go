package format

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"slices"
	"strings"
	"sync"

	"filippo.io/age"
	"github.com/cespare/xxhash/v2"
	"github.com/klauspost/compress/zstd"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

const (
	magic = "dfs-backup "
	// header begins every object. Its number is the version of the format.
	header       = magic + "2\n"
	checksumSize = 8

	// PackBytes is the most data in a pack, before compression.
	PackBytes = 4 << 20
	// smallObject is the size beyond which a Writer allocates the buffer for a full object at once.
	// The objects of most rounds are smaller, and need no such buffer.
	smallObject = 256 << 10
	// window is how far back compression looks. 1 MiB would save 1% of the space of source code, and take 20% longer.
	window = 256 << 10
	// maxContents bounds the bytes of an object after decompression, so that a small forged object
	// cannot exhaust the reader's memory.
	maxContents = 256 << 20
)

// frame appends the checksum to an object that has its header and body. The checksum is outside of
// the encryption, so the cluster can check its backup without a private key.
func frame(name string, object []byte) []byte {
	return binary.BigEndian.AppendUint64(object, checksum(name, object))
}

// checksum covers the name too, so an intact object under the wrong name fails. Both copies of an
// object have the same checksum.
func checksum(name string, b []byte) uint64 {
	h := xxhash.New()
	_, _ = h.WriteString(strings.TrimSuffix(name, copySuffix) + "\n") // a hash cannot fail
	_, _ = h.Write(b)
	return h.Sum64()
}

// Verify checks an object without a key (BF1), and returns its body. It fails with errs.Corrupt, or with
// errs.NotSupported if the object has another version of the format.
func Verify(name string, object []byte) (body []byte, _ error) {
	end := len(object) - checksumSize
	if end < len(header) || !bytes.HasPrefix(object, []byte(magic)) {
		return nil, errs.New(errs.Corrupt, "it is truncated, or not part of a backup")
	}
	if binary.BigEndian.Uint64(object[end:]) != checksum(name, object[:end]) {
		return nil, errs.New(errs.Corrupt, "its checksum is wrong: it was truncated, altered or renamed")
	}
	body, ok := bytes.CutPrefix(object[:end], []byte(header))
	if !ok {
		return nil, hint.Add(errs.New(errs.NotSupported, "it has another version of the backup format"),
			"use the version of dfs that made the backup")
	}
	return body, nil
}

// Recipients are the public keys to which objects are encrypted.
type Recipients []age.Recipient

// ParseRecipients parses public keys as age-keygen(1) prints them. It fails with errs.Invalid. Its error does
// not repeat the text, which may be a private key by mistake.
func ParseRecipients(keys []string) (Recipients, error) {
	const help = "make a key with: age-keygen -o key.txt, and pass the public key that it prints (age1...)"
	var all Recipients
	for i, key := range keys {
		parsed, err := age.ParseRecipients(strings.NewReader(key))
		if err != nil || len(parsed) != 1 || strings.ContainsAny(key, "\n#") {
			return nil, hint.Add(errs.New(errs.Invalid, "recipient %d is not a public key of age", i+1), help)
		}
		all = append(all, parsed[0])
	}
	// age refuses an empty list, and a mix of post-quantum and other keys.
	if _, err := age.Encrypt(io.Discard, all...); err != nil {
		return nil, hint.Add(errs.Wrap(errs.Invalid, err, "cannot encrypt to these recipients"), help)
	}
	return all, nil
}

// Identities are private keys, of which one must match a recipient.
type Identities []age.Identity

// ParseIdentities parses a file that age-keygen(1) has written. It fails with errs.Invalid.
func ParseIdentities(file io.Reader) (Identities, error) {
	all, err := age.ParseIdentities(file)
	if err != nil { // drop err, whose text may quote a private key
		return nil, hint.Add(errs.New(errs.Invalid, "it is not a file of private keys of age"),
			"pass the file that age-keygen -o has written; if that is encrypted: --identity <(age -d FILE)")
	}
	return all, nil
}

// ErrWrongKey is the error of an intact object that none of the identities can decrypt.
var ErrWrongKey = hint.Add(errs.New(errs.AccessDenied, "it is encrypted to another key"),
	"pass the file with the private key of a recipient; if they have changed, repeat --identity for the old key")

// A Writer makes encrypted objects, one after the other. It keeps its buffers, about 5 MiB. The zero value is
// ready for use.
type Writer struct {
	name        string
	object      bytes.Buffer
	encrypted   io.WriteCloser
	compressed  *zstd.Encoder
	size, limit int
	err         error
}

// Begin starts an object whose contents will be at most limit bytes.
func (w *Writer) Begin(name string, to Recipients, limit int) {
	w.name = name
	w.size = 0
	w.limit = limit
	w.object.Reset()
	w.object.WriteString(header)
	w.encrypted, w.err = age.Encrypt(&w.object, to...)
	if w.err != nil {
		return
	}
	// NewWriter fails only for invalid options. The stream needs no CRC, because age authenticates
	// the data.
	if w.compressed == nil {
		w.compressed, _ = zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(1),
			zstd.WithWindowSize(window), zstd.WithLowerEncoderMem(true), zstd.WithEncoderCRC(false),
			zstd.WithAllLitEntropyCompression(true)) // also compress text without repetitions, such as base64
	}
	w.compressed.Reset(w.encrypted)
	// Encrypt the name with the contents. An attacker who swaps two objects can recompute their
	// checksums, but cannot change the names inside (BF1).
	_, w.err = io.WriteString(w.compressed, name+"\n")
}

// Append adds to the contents, and returns the offset of p in them.
func (w *Writer) Append(p []byte) (off int) {
	if w.size <= smallObject && w.size+len(p) > smallObject {
		// Grow would at least double a buffer that is a little too small.
		if size := w.limit + w.limit/128; w.object.Cap() < size {
			w.object = *bytes.NewBuffer(append(make([]byte, 0, size), w.object.Bytes()...))
		}
	}
	if w.err == nil {
		_, w.err = w.compressed.Write(p)
	}
	w.size += len(p)
	return w.size - len(p)
}

// Len returns the size of the contents so far.
func (w *Writer) Len() int { return w.size }

// End returns the object, which is valid until the next Begin.
func (w *Writer) End() ([]byte, error) {
	if w.err == nil {
		w.err = errors.Join(w.compressed.Close(), w.encrypted.Close())
	}
	if w.err != nil {
		return nil, errs.Wrap(errs.IO, w.err, "encrypt %s", w.name)
	}
	return frame(w.name, w.object.Bytes()), nil
}

var decoder = sync.OnceValue(func() *zstd.Decoder {
	d, _ := zstd.NewReader(nil, zstd.WithDecoderMaxMemory(maxContents)) // the option is valid
	return d
})

// scratch has the buffers for what Decrypt has decrypted, but not yet decompressed.
var scratch = sync.Pool{New: func() any { return new(bytes.Buffer) }}

// Decrypt returns the contents of an object that a Writer has made. It fails like Verify, and with ErrWrongKey.
func Decrypt(name string, object []byte, keys Identities) ([]byte, error) {
	return decrypt(name, object, keys, new([]byte))
}

// decrypt is like Decrypt, but puts the contents into *buf. It replaces a buffer that is too small.
func decrypt(name string, object []byte, keys Identities, buf *[]byte) ([]byte, error) {
	body, err := Verify(name, object)
	if err != nil {
		return nil, err
	}
	r, err := age.Decrypt(bytes.NewReader(body), keys...)
	if errors.As(err, new(*age.NoIdentityMatchError)) {
		return nil, ErrWrongKey
	}
	compressed := scratch.Get().(*bytes.Buffer)
	defer scratch.Put(compressed)
	compressed.Reset()
	compressed.Grow(len(body) + bytes.MinRead)
	if err == nil {
		_, err = compressed.ReadFrom(r)
	}
	if err == nil {
		room := compressed.Len()
		if room > smallObject { // probably a full pack, for which the decoder would grow its buffer many times
			room = PackBytes + smallObject
		}
		*buf, err = decoder().DecodeAll(compressed.Bytes(), slices.Grow((*buf)[:0], room))
	}
	if err != nil {
		return nil, errs.Wrap(errs.Corrupt, err, "it was altered")
	}
	contents, ok := bytes.CutPrefix(*buf, []byte(strings.TrimSuffix(name, copySuffix)+"\n"))
	if !ok {
		return nil, errs.New(errs.Corrupt, "it was renamed")
	}
	return contents, nil
}
