package archive

import (
	"context"

	"dfs/internal/backup/format"
	"dfs/internal/backup/store"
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
	// Insist says that the object at From may be damaged, so that Check must not skip that object if it is archived.
	Insist bool
}

// Check checks a share without a key, and returns the position of the first object that it has not found intact. It
// fails with errs.Corrupt if that object is missing or damaged. Check does not list the chain, so its cost does not
// depend on the chain's length.
//
// Check skips what it cannot see, and then sets skipped: the checksum of an archived object, and the parts and
// packs of an archived round.
func Check(ctx context.Context, s store.Store, share Share) (at Position, skipped bool, _ error) {
	c := &chain{Archive: &Archive{Store: s}, id: share.Chain}
	at = share.From
	skip := func(err error) error {
		if store.Judge(err) != store.Archived || share.Insist && at == share.From {
			return err
		}
		skipped = true
		return nil
	}
	var before format.Round // Shards is 0 if the round is unknown
	if at.Round > 0 && at.Object == 0 {
		var err error
		before, err = readUnlisted(ctx, c, c.id.RoundName(at.Round-1), c.decodeRound)
		if store.Judge(err) == store.Again {
			return at, skipped, err
		}
	}
	for at.Round < share.Rounds {
		round, err := readUnlisted(ctx, c, c.id.RoundName(at.Round), c.decodeRound)
		if err == nil && before.Shards != 0 {
			err = c.checkFollows(at.Round, round, before)
		}
		if err := skip(err); err != nil {
			return at, skipped, err
		}
		number := 0
		for name := range c.id.RoundObjects(at.Round, round) {
			number++
			if number <= at.Object {
				continue
			}
			if share.Budget <= 0 {
				return at, skipped, nil
			}
			downloaded, err := c.checkObject(ctx, name, share.Download)
			if err := skip(err); err != nil {
				return at, skipped, err
			}
			share.Budget -= ObjectCost + int64(downloaded)
			at.Object++
		}
		at = Position{Round: at.Round + 1}
		before = round
	}
	return at, skipped, nil
}

func (c *chain) checkObject(ctx context.Context, name string, download bool) (downloaded int, _ error) {
	if !download {
		o, err := c.Store.Stat(ctx, name)
		if err == nil && o.Size > 0 || store.Judge(err) == store.Again {
			return 0, err
		}
	}
	return readUnlisted(ctx, c, name, func(name string, object []byte) (int, error) {
		_, err := format.Verify(name, object)
		return len(object), err
	})
}

// readUnlisted is like read, but takes only one request if the object is intact. Otherwise it looks
// for the object, because the original may still exist behind an S3 delete marker or a later version.
func readUnlisted[T any](ctx context.Context, c *chain, name string, decode decoder[T]) (v T, _ error) {
	object, err := c.Store.Read(ctx, store.Object{Name: name})
	if err == nil {
		v, err = decode(name, object)
	}
	if meaning := store.Judge(err); meaning == store.OK || meaning == store.Again || meaning == store.Archived {
		return v, err
	}
	return read(ctx, c, name, decode)
}
