package format

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"reflect"
	"strings"
	"testing"

	"filippo.io/age"
	"github.com/klauspost/compress/zstd"

	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

var (
	key, _ = age.GenerateX25519Identity()
	to     = Recipients{key.Recipient()}
	keys   = Identities{key}
)

func encrypt(t testing.TB, name string, contents []byte) []byte {
	var w Writer
	w.Begin(name, to, len(contents))
	w.Append(contents)
	object, err := w.End()
	if err != nil {
		t.Fatal(err)
	}
	return object
}

// reframe gives an object a correct checksum, as somebody who alters it on purpose would.
func reframe(name string, object []byte) []byte {
	return frame(name, bytes.Clone(object[:len(object)-checksumSize]))
}

func TestTextWithoutRepetitionsIsCompressed(t *testing.T) {
	var numbers []byte
	for i := range 20000 {
		numbers = fmt.Appendln(numbers, i+1)
	}
	if object := encrypt(t, "name", numbers); len(object) > len(numbers)/2 {
		t.Errorf("%d bytes have become %d", len(numbers), len(object))
	}
}

// BF1, BF2.
func TestAlteredObjectIsRefused(t *testing.T) {
	const name, secret = "chain/data/run-0", "the name of a file"
	object := encrypt(t, name, []byte(secret))
	if got, err := Decrypt(Copies(name)[1], object, keys); err != nil || string(got) != secret || bytes.Contains(object, []byte(secret)) {
		t.Fatalf("Decrypt = %q, %v", got, err)
	}
	for i := range object {
		altered := bytes.Clone(object)
		altered[i] ^= 1
		for _, damaged := range [][]byte{altered, object[:i]} {
			if _, err := Verify(name, damaged); errs.KindOf(err) != errs.Corrupt {
				t.Fatalf("damage at byte %d: %v", i, err)
			}
		}
		if got, err := Decrypt(name, reframe(name, altered), keys); err == nil && i < len(object)-checksumSize {
			t.Fatalf("with byte %d altered and the checksum corrected, Decrypt = %q", i, got)
		}
	}
	const other = "chain/data/run-1"
	if _, err := Verify(other, object); errs.KindOf(err) != errs.Corrupt {
		t.Errorf("renamed: %v", err)
	}
	if _, err := Decrypt(other, reframe(other, object), keys); errs.KindOf(err) != errs.Corrupt {
		t.Errorf("renamed, with the checksum corrected: %v", err)
	}
	stranger, _ := age.GenerateX25519Identity()
	if _, err := Decrypt(name, object, Identities{stranger}); !errors.Is(err, ErrWrongKey) {
		t.Errorf("with another key: %v", err)
	}
	later := reframe(name, bytes.Replace(object, []byte(header), []byte(magic+"3\n"), 1))
	if _, err := Verify(name, later); errs.KindOf(err) != errs.NotSupported {
		t.Errorf("another version: %v", err)
	}
}

// docs/backup-format.md says how to read an object with age(1) and zstd(1).
func TestObjectIsAsDocumented(t *testing.T) {
	object := encrypt(t, "name", []byte("contents"))
	decrypted, err := age.Decrypt(bytes.NewReader(object[13:len(object)-8]), key)
	if err != nil {
		t.Fatal(err)
	}
	r, _ := zstd.NewReader(decrypted)
	defer r.Close()
	if got, err := io.ReadAll(r); err != nil || string(got) != "name\ncontents" {
		t.Errorf("got %q, %v", got, err)
	}
}

// These bytes are in existing backups. A change of them needs a new version of the format.
func TestEncodingIsStable(t *testing.T) {
	const descriptor = "dfs-backup 2\n{\"cluster\":\"c\",\"created\":1}\nfh\xfc\x84\x8f\xf1\xd7\xac"
	if got := (Descriptor{Cluster: "c", Created: 1}).Encode(); string(got) != descriptor {
		t.Errorf("the descriptor is %q", got)
	}
	const part = "\x82\x81\x89\x01Aa\xf6\x03N\x01\x01k\x01v\x00\x00\x00\x00\x00\x00\x00\x04\x00" +
		"\xf5\x81Au\xf4A\x00\x81\x85\x82\x05\x06\a\b\x00\t"
	if got := samplePart.Encode(); string(got) != part {
		t.Errorf("the part is %q", got)
	}
	chain := Chain(1798668023687478805)
	if got := chain.PartName("0123456789abcdef", 2); got != "20261230T220023.687478805Z/rows/0123456789abcdef-000002" {
		t.Errorf("the part is named %q", got)
	}
	if parsed, ok := ParseChain(chain.String()); !ok || parsed != chain {
		t.Errorf("ParseChain = %d, %v", parsed, ok)
	}
	if number, ok := chain.ParseRoundName(chain.Prefix() + "rounds/0000000012_copy"); !ok || number != 12 {
		t.Errorf("ParseRoundName = %d, %v", number, ok)
	}
}

var (
	sampleRound = Round{Cut: 9, Runs: []Run{{ID: "r", Parts: 1, Packs: 1}}, Born: 1, Shards: 2}
	samplePart  = &Part{
		Sections: []Section{{
			Sub: 1, From: []byte("a"), After: 3, Rows: []Row{{Key: []byte("k"), Value: []byte("v"), Since: 4}},
			Listed: true, Unchanged: [][]byte{[]byte("u")},
		}},
		Blobs: []Blob{{Write: [2]uint64{5, 6}, Off: 7, Len: 8, PackOff: 9}},
	}
)

// Somebody without a recipient cannot drop a run from a round.
func TestAlteredRoundIsRefused(t *testing.T) {
	object, err := sampleRound.Encode("name", to)
	if got, decodeErr := DecodeRound("name", object, keys); err != nil || decodeErr != nil || !reflect.DeepEqual(got, sampleRound) {
		t.Fatalf("DecodeRound = %+v, %v, %v", got, err, decodeErr)
	}
	altered := reframe("name", bytes.Replace(object, []byte(`"parts":1`), []byte(`"parts":0`), 1))
	if _, err := DecodeRound("name", altered, keys); errs.KindOf(err) != errs.Corrupt {
		t.Errorf("DecodeRound: %v", err)
	}
}

// A round of a later release is refused as such, and not as altered, although it has unknown fields.
func TestRoundOfLaterRelease(t *testing.T) {
	later := json.RawMessage(fmt.Sprintf(`{"cut":5,"shards":1,"data_format":%d,"stripes":4}`, dataformat.Current+1))
	var w Writer
	w.Begin("name", to, len(later))
	w.Append(later)
	encrypted, err := w.End()
	if err != nil {
		t.Fatal(err)
	}
	object := encodeJSON("name", map[string]any{"round": later, "encrypted": encrypted})
	if _, err := DecodeRound("name", object, keys); errs.KindOf(err) != errs.NotSupported || hint.Of(err) == "" {
		t.Errorf("with a key: %v", err)
	}
	if r, err := DecodeRound("name", object, nil); err != nil || r.Cut != 5 {
		t.Errorf("without a key: %+v, %v", r, err)
	}
}

func TestKeysAreNotEchoed(t *testing.T) {
	private := key.String()
	_, asRecipient := ParseRecipients([]string{private})
	_, truncated := ParseIdentities(strings.NewReader(private[:len(private)-1]))
	_, none := ParseRecipients(nil)
	for _, err := range []error{asRecipient, truncated, none} {
		if errs.KindOf(err) != errs.Invalid || strings.Contains(err.Error(), private[20:30]) {
			t.Errorf("got %v", err)
		}
	}
}

// The input is the body of a round or a descriptor, or the contents of a part.
func FuzzDecode(f *testing.F) {
	round, _ := sampleRound.Encode("name", to)
	f.Add(round[len(header) : len(round)-checksumSize])
	f.Add(samplePart.Encode())
	f.Fuzz(func(t *testing.T, input []byte) {
		_, _ = DecodeDescriptor(frame(DescriptorName, append([]byte(header), input...)))
		_, _ = DecodeAnnouncement("name", frame("name", append([]byte(header), input...)))
		if r, err := DecodeRound("name", frame("name", append([]byte(header), input...)), nil); err == nil && r.Shards <= 0 {
			t.Errorf("accepted %+v", r)
		}
		buffer := bytes.Clone(input)
		if p, err := DecodePart(buffer, sampleRound, sampleRound.Runs[0]); err == nil {
			encoded := p.Encode()
			clear(buffer)
			if !bytes.Equal(p.Encode(), encoded) {
				t.Error("the part shares memory with its encoding")
			}
			if again, err := DecodePart(p.Encode(), sampleRound, sampleRound.Runs[0]); err != nil || !reflect.DeepEqual(again, p) {
				t.Errorf("%+v comes back as %+v, %v", p, again, err)
			}
		}
	})
}
