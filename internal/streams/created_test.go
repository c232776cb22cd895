package streams

import (
	"testing"

	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
)

// A sender that was paused while its stream was replaced must not reach the new one.
func TestAppendToReplacedStream(t *testing.T) {
	tx, id := index.New(index.NewMem(), index.Config{}).Begin(), ID{Name: "s"}
	apply := func(at hlc.Timestamp, op Op, size int) errs.Kind {
		kind, _ := Apply(dataformat.Current, tx.Writer(1, at), at, op.Encode(), DataRef{Len: size})
		return kind
	}
	apply(10, Op{Code: Create, Stream: id}, 0)
	op := Op{Code: Append, Stream: id, Sender: 1, Counter: 1, Count: 1, CreatedBy: 9}
	if kind := apply(11, op, 1); kind != errs.NotFound {
		t.Errorf("append meant for an earlier stream: %v", kind)
	}
	op.CreatedBy = 10
	if kind := apply(12, op, 1); kind != errs.OK {
		t.Errorf("append meant for this stream: %v", kind)
	}
}
