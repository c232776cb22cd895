package fsmachine

import (
	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/retain"
	"dfs/shards/statemachine"
)

// Source returns the state that a copy from another shard or from history reads.
func (Machine) Source(sub ids.Subgroup, op []byte) (statemachine.Source, bool) {
	if sub == ids.Namespace {
		return statemachine.Source{}, false
	}
	from, _, ok := contents.SourceOf(op)
	return statemachine.Source{Sub: from.Shard, At: from.At, Checked: from.Checked}, ok
}

// Share executes such a copy. It fails with errs.Stale unless the source is current, or past and
// retained. Pins do not count, because a copy would make expired data last for good.
func (Machine) Share(
	f dataformat.Format, w index.Writer, at hlc.Timestamp, op []byte, source, names index.Reader,
) (errs.Kind, []byte) {
	from, src, _ := contents.SourceOf(op)
	then := from.At
	if then >= at || then != 0 && names != nil && !retain.RulesOf(names).Readable(src, then, retain.Contents) {
		return errs.Stale, nil
	}
	return contents.ApplyFrom(f, w, at, op, source)
}

// Identify returns the origin of the data of an extent.
func (Machine) Identify(sub ids.Subgroup, key, value []byte) (statemachine.DataID, bool) {
	if sub == ids.Namespace || !contents.IsExtentKey(key) {
		return statemachine.DataID{}, false
	}
	e, err := contents.DecodeExtent(key, value)
	return statemachine.DataID{
		Write: statemachine.WriteID{uint64(e.Origin.Ino), uint64(e.Origin.At)},
		Off:   int(e.Origin.Off), Len: int(e.Len), Copied: e.Origin.File() != e.Ino,
	}, err == nil && !e.IsRemote()
}

// ErasureKey returns the key that marks the file of an extent as purged.
func (Machine) ErasureKey(_ ids.Subgroup, key []byte) []byte {
	return retain.PurgedKey(contents.Owner(key))
}
