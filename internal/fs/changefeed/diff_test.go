package changefeed

import (
	"slices"
	"testing"

	"dfs/internal/api/mountcall"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// CF1: operations that fail produce no changes.
func TestOnlyEffectiveOperationsAreReported(t *testing.T) {
	x := index.New(index.NewMem(), index.Config{})
	defer x.Close()
	create := namespace.Create{Parent: ids.RootIno, Name: "a", Mode: 0o100644}
	rename := namespace.Rename{OldParent: ids.RootIno, OldName: "a", NewParent: ids.RootIno, NewName: "b"}
	unlink := namespace.Unlink{Parent: ids.RootIno, Name: "b"}
	for i, step := range []struct {
		op   namespace.Op
		want []string
	}{
		{namespace.Init{}, nil},
		{create, []string{mountcall.WatchCreate}},
		{create, nil},
		{rename, []string{mountcall.WatchRename}},
		{rename, nil},
		{unlink, []string{mountcall.WatchRemove}},
		{unlink, nil},
	} {
		at := hlc.Timestamp(10 * (i + 1))
		tx := x.Begin()
		namespace.Apply(dataformat.Current, tx.Writer(ids.Namespace, at), at, step.op.Encode())
		if err := tx.Commit(); err != nil {
			t.Fatal(err)
		}
		diff := namespaceDiff{before: x.At(ids.Namespace, at-1), after: x.At(ids.Namespace, at)}
		var got []string
		for _, c := range diff.changes(step.op) {
			got = append(got, c.What)
		}
		if !slices.Equal(got, step.want) {
			t.Errorf("CF1: step %d (%T): got %v, want %v", i, step.op, got, step.want)
		}
	}
}
