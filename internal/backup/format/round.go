package format

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"math/rand/v2"

	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
)

// A Descriptor reserves a target for one cluster. Two clusters that shared a target would delete
// each other's chains as expired. Readers of the backup do not need the descriptor.
type Descriptor struct {
	Cluster string        `json:"cluster"`
	Created hlc.Timestamp `json:"created"` // when the cluster was created; two clusters may have the same name
	// ID is random, and distinguishes two targets that one cluster has claimed at the same path.
	// Suppose that dfs backup init once ran while an NFS share was not mounted, and left a
	// descriptor on the local disk. Without the ID, the node would take that disk for the target
	// whenever the share is missing.
	ID string `json:"id,omitempty"`
}

// Encode returns the object.
func (d Descriptor) Encode() []byte { return encodeJSON(DescriptorName, d) }

// DecodeDescriptor parses the object. It fails like Verify.
func DecodeDescriptor(object []byte) (d Descriptor, err error) {
	err = decodeJSON(DescriptorName, object, &d)
	return d, err
}

type announcement struct {
	Chain string `json:"chain"`
}

// EncodeAnnouncement returns the object that announces a chain under a name.
func EncodeAnnouncement(name string, c Chain) []byte {
	return encodeJSON(name, announcement{c.String()})
}

// DecodeAnnouncement parses the object. It fails like Verify.
func DecodeAnnouncement(name string, object []byte) (Chain, error) {
	var a announcement
	if err := decodeJSON(name, object, &a); err != nil {
		return 0, err
	}
	c, ok := ParseChain(a.Chain)
	if !ok {
		return 0, errs.New(errs.Corrupt, "it names no chain")
	}
	return c, nil
}

// A RunID is the random name of a run.
type RunID string

// NewRunID returns a name that no other run has.
func NewRunID() RunID { return RunID(fmt.Sprintf("%016x", rand.Uint64())) }

// A Run is what one replica has uploaded in one attempt at a round. Objects of the run beyond these counts are
// left over from a failure, and no part of the backup.
type Run struct {
	ID    RunID `json:"id"`
	Parts int   `json:"parts"`
	Packs int   `json:"packs,omitempty"`
	Size  int64 `json:"size"`  // bytes of data and rows, before compression
	Bytes int64 `json:"bytes"` // bytes of its objects
}

// A Round adds runs to a chain. The round is written after all objects of its runs, so an upload
// that is cut off leaves the chain as it was.
type Round struct {
	// After is the cut that the chain had reached before this round. After may be later than the
	// Cut of the previous round. The cluster was then idle between those two timestamps.
	After hlc.Timestamp `json:"after,omitempty"`
	// Cut is the moment up to which the chain has all subgroups with this round.
	//
	// Two kinds of rounds reach no new moment, so that Cut equals After. The first round is written
	// when the chain begins, and has neither a cut nor runs. And if many attempts in a row fail, a
	// round lists their runs, so that the cluster need not remember them all.
	Cut  hlc.Timestamp `json:"cut"`
	Runs []Run         `json:"runs,omitempty"` // in the order in which they apply
	// Thinned is nonzero if the backup had fallen so far behind that the cluster thinned history
	// which was not uploaded yet. Between After and Thinned, the chain then has only the moments
	// that the cluster still retained.
	Thinned hlc.Timestamp `json:"thinned,omitempty"`
	// Previous is the Digest of the previous round, or "" in the first round. A reader that has
	// authenticated the last round can thus check all earlier rounds without decrypting them.
	Previous string `json:"previous,omitempty"`

	Born       hlc.Timestamp     `json:"born"`        // the beginning of the filesystem's history
	Shards     int               `json:"shards"`      // the number of data shards
	DataFormat dataformat.Format `json:"data_format"` // no row is of a newer format
}

// Digest returns the SHA-256 of the round's JSON, in hexadecimal.
func (r Round) Digest() string {
	plain, _ := json.Marshal(r) // the type has an encoding
	return fmt.Sprintf("%x", sha256.Sum256(plain))
}

// Matches reports whether r is the round with a digest, as far as this release can tell.
//
// Matches disregards DataFormat. During an upgrade, two coordinators may differ in that field of the
// same round, and a store without conditional writes keeps whichever upload arrives last.
func (r Round) Matches(digest string) bool {
	if digest == "" || r.DataFormat > dataformat.Current || r.Digest() == digest {
		return true
	}
	for r.DataFormat = dataformat.First; r.DataFormat <= dataformat.Current+1; r.DataFormat++ {
		if r.Digest() == digest {
			return true
		}
	}
	return false
}

// A storedRound has the round twice. Readers without a private key, such as the cluster itself, use
// the plain form. Readers with a key also require the encrypted form to match. An attacker who can
// write to the store can alter the plain form, but cannot forge the encrypted form without knowing
// a recipient's public key.
type storedRound struct {
	Round     Round  `json:"round"`
	Encrypted []byte `json:"encrypted"`
}

// Encode returns the object.
func (r Round) Encode(name string, to Recipients) ([]byte, error) {
	plain, _ := json.Marshal(r) // the type has an encoding
	var w Writer
	w.Begin(name, to, len(plain))
	w.Append(plain)
	encrypted, err := w.End()
	return encodeJSON(name, storedRound{r, encrypted}), err
}

// maxObjects bounds the parts and the packs of a run, so that a forged round cannot exhaust the memory.
const maxObjects = 1 << 26

// DecodeRound parses the object, and fails like Decrypt. If keys is nil, DecodeRound cannot notice
// a deliberate change; see storedRound.
//
// With keys, DecodeRound fails with errs.NotSupported for an authentic round of a newer format. Without keys it
// returns what it understands of such a round, so that a reader can find the rounds from before an upgrade.
func DecodeRound(name string, object []byte, keys Identities) (Round, error) {
	var stored storedRound
	if err := decodeJSON(name, object, &stored); err != nil {
		return Round{}, err
	}
	r := stored.Round
	if keys != nil {
		authentic, err := Decrypt(name, stored.Encrypted, keys)
		if err != nil {
			return Round{}, err
		}
		var vouched Round // it may lack fields of a newer format, so the comparison below would fail
		if json.Unmarshal(authentic, &vouched) == nil && vouched.DataFormat > dataformat.Current {
			err := errs.New(errs.NotSupported, "it has data format %d, which %v does not support",
				vouched.DataFormat, dataformat.Self())
			return Round{}, hint.Add(err,
				"use the release that made the backup, or a later one; or pass --at with a time before dfs upgrade finalize")
		}
		if plain, _ := json.Marshal(r); string(plain) != string(authentic) {
			return Round{}, errs.New(errs.Corrupt, "it was altered")
		}
	}
	valid := 0 <= r.After && r.After <= r.Cut && r.Shards > 0 && r.Shards <= MaxShards
	for _, run := range r.Runs {
		valid = valid && min(run.Parts, run.Packs) >= 0 && max(run.Parts, run.Packs) <= maxObjects
	}
	if !valid {
		return Round{}, errs.New(errs.Corrupt, "it is malformed")
	}
	return r, nil
}

// MaxShards is the most data shards in a backup.
const MaxShards = 1 << 14

func encodeJSON(name string, v any) []byte {
	body, _ := json.Marshal(v) // the types have an encoding
	return frame(name, append(append([]byte(header), body...), '\n'))
}

func decodeJSON(name string, object []byte, v any) error {
	body, err := Verify(name, object)
	if err == nil && json.Unmarshal(body, v) != nil {
		err = errs.New(errs.Corrupt, "it is malformed")
	}
	return err
}
