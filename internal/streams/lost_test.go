package streams

import (
	"testing"

	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
)

// ST7: after each loss, a missing stream is refused until it is deleted. Those that the shard still has
// are not affected.
func TestLoss(t *testing.T) {
	tx, now := index.New(index.NewMem(), index.Config{}).Begin(), hlc.Timestamp(0)
	next := func() index.Writer { now++; return tx.Writer(1, now) }
	expect := func(op Op, want errs.Kind) {
		t.Helper()
		if kind, _ := Apply(dataformat.Current, next(), now, op.Encode(), DataRef{}); kind != want {
			t.Errorf("%v %v: %v, want %v", op.Code, op.Stream, kind, want)
		}
	}
	reads := func(id ID, want errs.Kind) {
		t.Helper()
		if _, err := GetState(next(), id); errs.KindOf(err) != want {
			t.Errorf("the state of %v: %v, want %v", id, err, want)
		}
	}
	kept, missing := ID{Name: "kept", Shard: 1}, ID{Name: "missing"}
	for shard := range uint16(2) {
		expect(Op{Code: Create, Stream: kept}, errs.OK)
		before := now
		DeclareLoss(next(), now)
		reads(kept, errs.OK)
		expect(Op{Code: Delete, Stream: kept}, errs.OK)
		reads(kept, errs.NotFound)

		reads(missing, errs.Lost)
		expect(Op{Code: Create, Stream: missing}, errs.Lost)
		expect(Op{Code: Join, Stream: missing, Member: member(1)}, errs.Lost)
		expect(Op{Code: Delete, Stream: missing}, errs.OK)
		reads(missing, errs.NotFound)

		part := ID{Name: "object", Shard: 1 + shard}
		expect(Op{Code: Create, Stream: part, Since: before}, errs.Lost)
		expect(Op{Code: Create, Stream: part, Since: now}, errs.OK)
	}
	expect(Op{Code: Create, Stream: missing}, errs.OK)
}
