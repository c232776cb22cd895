package namespace

import (
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
)

// A KeepRule shortens the history below a directory. Package usage determines which inodes it
// covers. It outlives its directory, whose history it still governs.
type KeepRule struct {
	// Keep is how long a replaced version stays. 0 keeps none, and retention.Forever leaves the
	// versions to the cluster's policy.
	Keep  time.Duration
	UID   uint32        // the user that set the rule; unless that is root, it covers only this user's files
	Since hlc.Timestamp // when the rule was set
}

// SetKeep sets or removes the KeepRule of a directory in the name of a user. A user other than root
// must own the directory, and cannot change a rule of root. Result: none. Errors: NotDirectory,
// NotPermitted, NotFound if the directory or the rule to remove does not exist.
type SetKeep struct {
	Dir    ids.Ino
	UID    uint32
	Keep   time.Duration // not negative
	Remove bool
}

// Expire advances horizons to enforce KeepRules. It is a Trim that no producer is charged for.
// Result: none. Errors: Invalid.
type Expire struct {
	Cutoff hlc.Timestamp
	Inodes []InodeHorizon
}

// Encode implements Op.
func (o SetKeep) Encode() []byte {
	b := codec.AppendUvarints([]byte{byte(codeSetKeep)}, uint64(o.Dir), uint64(o.UID), uint64(o.Keep))
	return codec.AppendBool(b, o.Remove)
}

// Encode implements Op.
func (o Expire) Encode() []byte {
	b := codec.AppendUvarints([]byte{byte(codeExpire)}, uint64(o.Cutoff), uint64(len(o.Inodes)))
	for _, h := range o.Inodes {
		b = h.append(b)
	}
	return b
}

func (d *decoder) keepOp(c code) Op {
	if c == codeSetKeep {
		return SetKeep{Dir: d.ino(), UID: d.Uint32(), Keep: time.Duration(d.timestamp()), Remove: d.Bool()}
	}
	return Expire{Cutoff: d.timestamp(), Inodes: codec.List(d.Count(MaxTrim), d.inodeHorizon)}
}

func (o SetKeep) apply(c *change) (errs.Kind, []byte) {
	old, exists := GetKeepRule(c.r, o.Dir)
	dir := c.inode(o.Dir)
	switch {
	case dir == nil && o.Remove && exists && o.UID == 0: // the leader cleans up
	case dir == nil || dir.Nlink == 0:
		return errs.NotFound, nil
	case !dir.IsDir():
		return errs.NotDirectory, nil
	case o.UID != 0 && (o.UID != dir.UID || exists && old.UID == 0):
		return errs.NotPermitted, nil
	case o.Remove && !exists:
		return errs.NotFound, nil
	}
	if key := inoKey(tableKeep, o.Dir, 0); o.Remove {
		c.delete(key)
	} else {
		c.put(key, codec.AppendUvarints(nil, uint64(o.Keep), uint64(o.UID), uint64(c.now)))
	}
	return errs.OK, nil
}

func (o Expire) apply(c *change) (errs.Kind, []byte) {
	return Trim{Cutoff: o.Cutoff, Inodes: o.Inodes}.advance(c), nil
}

// GetKeepRule returns the rule of a directory, and whether it has one.
func GetKeepRule(r index.Reader, dir ids.Ino) (KeepRule, bool) {
	v, ok := r.Get(inoKey(tableKeep, dir, 0))
	if !ok {
		return KeepRule{}, false
	}
	return mustKeepRule(v), true
}

// KeepRules returns all rules by directory.
func KeepRules(r index.Reader) map[ids.Ino]KeepRule {
	rules := map[ids.Ino]KeepRule{}
	from, to := tableRange(tableKeep)
	r.Scan(from, to, func(k, v []byte) bool {
		rules[keyIno(k)] = mustKeepRule(v)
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
