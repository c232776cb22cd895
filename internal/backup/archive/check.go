package archive

import (
	"context"

	"dfs/internal/backup/format"
	"dfs/internal/backup/store"
	"dfs/internal/leaf/errs"
)

// ObjectCost is the number of bytes that each request counts against Share.Budget, in addition to
// the bytes that it downloads. The budget thus also limits the number of requests.
const ObjectCost = 16 << 10

// A Position is a place in the sequence of a chain's objects. Object counts within a round: first the copies of the
// round itself, and then the objects of its runs.
type Position struct {
	Round  int `json:"round,omitempty"`
	Object int `json:"object,omitempty"`
}

// A Share says which objects of a chain to check.
type Share struct {
	Chain    format.Chain
	From     Position
	Rounds   int   // the share ends before this round, or when it has used up Budget
	Budget   int64 // bytes
	Download bool  // compare the checksums; otherwise only ask whether the objects exist
}

// Check checks a share without a key, and returns the position of the first object that it has not found intact. It
// fails with errs.Corrupt if that object is missing or damaged. Check does not list the chain, so its cost does not
// depend on the chain's length.
func Check(ctx context.Context, s store.Store, share Share) (Position, error) {
	c := &chain{Archive: &Archive{Store: s}, id: share.Chain}
	at := share.From
	for at.Round < share.Rounds {
		name := c.id.RoundName(at.Round)
		round, err := readUnlisted(ctx, c, name, c.decodeRound)
		if err != nil {
			return at, err
		}
		number := 0
		for name := range c.id.RoundObjects(at.Round, round) {
			number++
			if number <= at.Object {
				continue
			}
			if share.Budget <= 0 {
				return at, nil
			}
			downloaded, err := c.checkObject(ctx, name, share.Download)
			if err != nil {
				return at, err
			}
			share.Budget -= ObjectCost + int64(downloaded)
			at.Object++
		}
		at = Position{Round: at.Round + 1}
	}
	return at, nil
}

func (c *chain) checkObject(ctx context.Context, name string, download bool) (downloaded int, _ error) {
	if !download {
		size, err := c.Store.Size(ctx, name)
		if err == nil && size > 0 {
			return 0, nil
		}
	}
	return readUnlisted(ctx, c, name, func(name string, object []byte) (int, error) {
		_, err := format.Verify(name, object)
		return len(object), err
	})
}

// readUnlisted is like read, but takes only one request if the object is intact. After a failure it
// lists the name, because the original object may still exist behind an S3 delete marker or a later
// version.
func readUnlisted[T any](ctx context.Context, c *chain, name string, decode decoder[T]) (v T, _ error) {
	object, err := c.Store.Read(ctx, store.Object{Name: name})
	if err == nil {
		v, err = decode(name, object)
	}
	if err != nil {
		v, err = read(ctx, c, name, decode)
	}
	if isProblem(err) {
		err = errs.New(errs.Corrupt, "%v", err)
	}
	return v, err
}
