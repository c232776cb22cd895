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
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards/group"
)

// FindLag finds the calls at or below a path that had returned by im.At, but took effect later. It finds none
// if im.At is a cut, which comes from no user's clock, or if the cluster had thinned the history after im.At.
// name is as for Extract. FindLag must precede Restore and View.
//
// The calls may be in rounds after those of the image, or in a later chain, so FindLag reads those rows too. If
// it cannot, the result has a Doubt. The later rounds must not decide whether the files can be rescued.
func (im *Image) FindLag(ctx context.Context, name string) mountcall.LagReply {
	if im.At == im.cut || isThinned(im) {
		return mountcall.LagReply{}
	}
	reply, complete, err := searchLag(ctx, im, name)
	for i := 0; i < len(im.successors) && !complete && err == nil; i++ {
		var more mountcall.LagReply
		more, complete, err = im.successors[i].searchLag(ctx, im.At, name)
		if reply.Lag == nil || more.Lag != nil && more.Lag.Moment > reply.Lag.Moment {
			reply.Lag = more.Lag
		}
		reply.Doubt = cmp.Or(reply.Doubt, more.Doubt)
	}
	if err != nil {
		reply.Doubt = err.Error()
	}
	return reply
}

// isThinned reports whether the cluster had thinned the history after im.At when it uploaded that moment.
func isThinned(im *Image) bool {
	_, retained := retain.Retained(im.rulesAt(im.At))
	return im.At < retained.From
}

// searchLag is the function searchLag for the image of a moment in c.
func (c *chain) searchLag(
	ctx context.Context, at hlc.Timestamp, name string,
) (reply mountcall.LagReply, complete bool, err error) {
	im, err := c.load(ctx, at)
	if err != nil {
		return reply, false, err
	}
	defer func() { err = errors.Join(err, im.Close()) }()
	if isThinned(im) {
		return reply, false, errs.New(errs.Stale, "its chain ends soon afterwards, and the chain %v lacks that time", c.id)
	}
	return searchLag(ctx, im, name)
}

// roundsWithLateCalls returns the rounds up to one that has all calls which had returned by a time. complete is
// false if the chain ends sooner.
//
// A cut needs all groups. So if an outage has held the calls for longer than held.MaxDelay, the first cut after
// that delay follows the outage, and the calls take effect within the same delay of that cut.
func (c *chain) roundsWithLateCalls(
	ctx context.Context, at hlc.Timestamp,
) (rounds []format.Round, complete bool, err error) {
	for range 2 {
		end := at + held.MaxDelay
		rounds, err = c.rounds(ctx, end)
		at = cutBefore(rounds, len(rounds))
		if err != nil || at < end {
			return rounds, false, err
		}
	}
	return rounds, true, nil
}

// searchLag is FindLag within the chain of the image. complete is as for roundsWithLateCalls.
func searchLag(ctx context.Context, im *Image, name string) (reply mountcall.LagReply, complete bool, err error) {
	rounds, complete, err := im.chain.roundsWithLateCalls(ctx, im.At)
	if err != nil {
		return reply, false, err
	}
	end := max(im.cut, cutBefore(rounds, len(rounds)))
	last := slices.IndexFunc(rounds, func(r format.Round) bool { return r.Cut == im.cut })
	later := &Image{Shards: im.Shards, chain: im.chain, cut: end}
	defer func() { err = errors.Join(err, later.Close()) }()
	if err := later.open(); err != nil {
		return reply, false, err
	}
	if last >= 0 {
		if err := later.replay(ctx, rounds[last+1:]); err != nil {
			return reply, false, err
		}
	}
	source := lagSource{ctx, im, later, im.exclusions(im.At), retain.RulesOf(im.rulesAt(im.At))}
	search := held.NewSearch(source, im.readAt(ids.Namespace, im.At), im.At, end)
	names := strings.FieldsFunc(path.Clean("/"+name), func(c rune) bool { return c == '/' })
	_, err = search.Path(command.Entry{Ino: ids.RootIno, Type: namespace.Directory}, im.At, names)
	return search.Result(), complete, cmp.Or(err, im.x.Err(), later.x.Err())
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
