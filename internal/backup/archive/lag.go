package archive

import (
	"cmp"
	"context"
	"errors"
	"path"
	"slices"
	"strings"

	"dfs/internal/api/mountcall"
	"dfs/internal/backup/format"
	"dfs/internal/fs/command"
	"dfs/internal/fs/held"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards/group"
)

// FindLag finds the calls at or below a path that had returned by im.At, but took effect later. It
// returns nil if there are none, or if im.At is a cut, which comes from no user's clock. name is as for
// Extract. FindLag must precede Restore and View.
//
// The calls may be in rounds after those of the image, so FindLag reads the rows of those rounds too. It
// fails like Archive.Load if it cannot.
func (im *Image) FindLag(ctx context.Context, name string) (_ *mountcall.Lag, err error) {
	if im.At == im.cut {
		return nil, nil
	}
	rounds, err := im.chain.rounds(ctx, im.At+held.MaxDelay)
	if err != nil {
		return nil, err
	}
	end := max(im.cut, cutBefore(rounds, len(rounds)))
	last := slices.IndexFunc(rounds, func(r format.Round) bool { return r.Cut == im.cut })
	later := &Image{Shards: im.Shards, chain: im.chain, cut: end}
	defer func() { err = errors.Join(err, later.Close()) }()
	if err := later.open(); err != nil {
		return nil, err
	}
	if last >= 0 {
		if err := later.replay(ctx, rounds[last+1:]); err != nil {
			return nil, err
		}
	}
	source := lagSource{ctx, im, later, im.exclusions(im.At), retain.RulesOf(im.rulesAt(im.At))}
	search := held.NewSearch(source, im.readAt(ids.Namespace, im.At), im.At, min(end, im.At+held.MaxDelay))
	names := strings.FieldsFunc(path.Clean("/"+name), func(c rune) bool { return c == '/' })
	_, err = search.Path(command.Entry{Ino: ids.RootIno, Type: namespace.Directory}, im.At, names)
	return search.Result(), cmp.Or(err, im.x.Err(), later.x.Err())
}

// lagSource is the held.Source of an image.
type lagSource struct {
	ctx      context.Context
	im       *Image
	later    *Image // has only the versions of the rounds after those of im
	excluded namespace.Exclusions
	rules    retain.Rules
}

func (s lagSource) Get(sub ids.Subgroup, key []byte, at hlc.Timestamp) ([]byte, bool) {
	isLater := false
	s.ChangedKeys(sub, key, group.KeyAfter(key), s.im.cut, at, func([]byte) bool {
		isLater = true
		return false
	})
	if isLater {
		return s.later.rows(sub, at).Get(key)
	}
	return s.im.rows(sub, at).Get(key)
}

func (s lagSource) History(sub ids.Subgroup, key []byte, fn func(hlc.Timestamp, []byte, bool) bool) {
	more := true
	for _, im := range []*Image{s.later, s.im} {
		im.replayRange(sub, key, group.KeyAfter(key))
		im.x.History(sub, key, func(since hlc.Timestamp, value []byte, deleted bool) bool {
			more = more && fn(since, value, deleted)
			return more
		})
	}
}

// ChangedKeys may report a key twice, and out of order. A held.Search does not mind.
func (s lagSource) ChangedKeys(sub ids.Subgroup, from, to []byte, after, until hlc.Timestamp, fn func([]byte) bool) {
	if after >= until {
		return
	}
	for _, im := range []*Image{s.im, s.later} {
		im.replayRange(sub, from, to)
		im.x.ChangedKeys(sub, from, to, after, until, fn)
	}
}

func (s lagSource) DataShard(ino ids.Ino) ids.Subgroup { return ids.ShardOf(ino, s.im.Shards) }

func (s lagSource) Changed(entries []command.Entry) ([]command.Entry, error) {
	return entries, s.ctx.Err()
}

func (s lagSource) May(dir command.Entry, _ hlc.Timestamp, _ namespace.Right) bool {
	return !s.excluded.Has(dir.Ino) && s.rules.Readable(dir.Ino, s.im.At, retain.Metadata)
}

func (s lagSource) Each(count int, fn func(int)) {
	for i := range count {
		fn(i)
	}
}
