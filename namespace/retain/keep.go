package retain

import (
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace/internal/opcode"
	"dfs/namespace/internal/table"
)

// A KeepRule shortens the history below a directory. Package usage determines which inodes the rule
// covers. The rule outlives its directory, so that it still discards the deleted files after "rm -r
// scratch".
type KeepRule struct {
	// Keep is how long a replaced version stays. 0 keeps none, and retention.Forever leaves the
	// versions to the cluster's policy.
	Keep time.Duration
	// UID is the user that set the rule. A rule of a user other than root covers only that user's
	// files, so the owner of a shared directory cannot discard the history of other users.
	UID   uint32
	Since hlc.Timestamp // when the rule was set
}

// SetKeep sets or removes the KeepRule of a directory in the name of a user. A user other than root
// must own the directory, and cannot change a rule of root. Result: none. Errors: NotDirectory,
// NotPermitted, NotFound if the directory or the rule to remove does not exist.
type SetKeep struct {
	Dir    ids.Ino       `cbor:"1,keyasint,omitempty"`
	UID    uint32        `cbor:"2,keyasint,omitempty"`
	Keep   time.Duration `cbor:"3,keyasint,omitempty"` // not negative
	Remove bool          `cbor:"4,keyasint,omitempty"`
}

// Expire advances horizons to enforce KeepRules. It is a Trim that no producer is charged for.
// Result: none. Errors: Invalid.
type Expire struct {
	Cutoff hlc.Timestamp  `cbor:"1,keyasint,omitempty"`
	Inodes []InodeHorizon `cbor:"2,keyasint,omitempty"`
}

// Encode implements Op.
func (o SetKeep) Encode() []byte { return opcode.Encode(opcode.SetKeep, o) }

func (o SetKeep) inRange() bool { return o.Keep >= 0 }

// Encode implements Op.
func (o Expire) Encode() []byte { return opcode.Encode(opcode.Expire, o) }

func (o Expire) inRange() bool { return Trim{Cutoff: o.Cutoff, Inodes: o.Inodes}.inRange() }

func (o SetKeep) apply(tx Tx) (errs.Kind, []byte) {
	old, exists := GetKeepRule(tx.Before(), o.Dir)
	dir := tx.Tree().Inode(o.Dir)
	switch {
	case !dir.Exists && o.Remove && exists && o.UID == 0: // the leader removes the rule of a deleted directory
	case !dir.Linked:
		return errs.NotFound, nil
	case !dir.IsDir:
		return errs.NotDirectory, nil
	case o.UID != 0 && (o.UID != dir.UID || exists && old.UID == 0):
		return errs.NotPermitted, nil
	case o.Remove && !exists:
		return errs.NotFound, nil
	}
	if key := table.InoKey(table.Keep, o.Dir, 0); o.Remove {
		tx.Delete(key)
	} else {
		tx.Put(key, codec.AppendUvarints(nil, uint64(o.Keep), uint64(o.UID), uint64(tx.Now())))
	}
	return errs.OK, nil
}

func (o Expire) apply(tx Tx) (errs.Kind, []byte) {
	return Trim{Cutoff: o.Cutoff, Inodes: o.Inodes}.advance(tx), nil
}

// GetKeepRule returns the rule of a directory, and whether it has one.
func GetKeepRule(r index.Reader, dir ids.Ino) (KeepRule, bool) {
	v, ok := r.Get(table.InoKey(table.Keep, dir, 0))
	if !ok {
		return KeepRule{}, false
	}
	return mustKeepRule(v), true
}

// KeepRules returns all rules by directory.
func KeepRules(r index.Reader) map[ids.Ino]KeepRule {
	rules := map[ids.Ino]KeepRule{}
	from, to := table.Range(table.Keep)
	r.Scan(from, to, func(k, v []byte) bool {
		rules[table.KeyIno(k)] = mustKeepRule(v)
		return true
	})
	return rules
}

// Shortens reports whether the rule can discard anything.
func (k KeepRule) Shortens() bool { return k.Keep != retention.Forever }

func mustKeepRule(v []byte) KeepRule {
	d := decoder{codec.NewDecoder(v)}
	k := KeepRule{Keep: time.Duration(d.timestamp()), UID: d.Uint32(), Since: d.timestamp()}
	if !d.Done() {
		panicf("T6: malformed keep rule %x", v)
	}
	return k
}
