package archive

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"dfs/internal/backup/format"
	"dfs/internal/backup/store"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// A chain is named after a time, which no reader can guess. If a stale listing lacked the newest
// chain, the end of an older chain would pass for the latest moment. So the cluster announces each
// chain in an object with the next number, and readers ask for that number by name (BA6).

// ListChains returns the chains of a store, the oldest first. known is a chain that the result must
// have if the store has it, whatever the listing says. It may be 0.
func ListChains(ctx context.Context, s store.Store, known format.Chain) (found []format.Chain, _ error) {
	dirs, err := s.Dirs(ctx)
	if err != nil {
		return nil, err
	}
	latest, err := readAnnouncements(ctx, s)
	if err != nil {
		return nil, err
	}
	candidates := latest.named
	if latest.doubtful != "" {
		listed, err := latest.chainsBeside(ctx, s)
		if err != nil {
			return nil, err
		}
		candidates = append(candidates, listed...)
	}
	if known != 0 {
		candidates = append(candidates, known)
	}
	for _, dir := range dirs {
		if id, ok := format.ParseChain(dir); ok {
			candidates = append(candidates, id)
		}
	}
	slices.Sort(candidates)
	for _, id := range slices.Compact(candidates) {
		exists, err := HasChain(ctx, s, id)
		if err != nil {
			return nil, err
		}
		if exists {
			found = append(found, id)
		}
	}
	return found, nil
}

// Announce makes sure that ListChains finds a chain, even if no listing shows the chain.
func Announce(ctx context.Context, s store.Store, id format.Chain) error {
	err := announce(ctx, s, id)
	if errs.KindOf(err) == errs.Exists { // the reply to the request may have been lost
		err = announce(ctx, s, id)
	}
	return err
}

func announce(ctx context.Context, s store.Store, id format.Chain) error {
	latest, err := readAnnouncements(ctx, s)
	if named := latest.named; err != nil || len(named) > 0 && named[len(named)-1] == id {
		return err
	}
	name := format.AnnouncementName(latest.free)
	return s.Create(ctx, name, format.EncodeAnnouncement(name, id), nil)
}

// announcements is what the last listed announcement and all later ones say.
type announcements struct {
	named []format.Chain
	free  int // the number after them

	// doubtful is the name of the last one if that is damaged or unreadable, and cause says why.
	doubtful string
	cause    error
}

// readAnnouncements fails with errs.Unavailable if it cannot read an announcement that is not listed. A
// lifecycle rule may have deleted earlier announcements, or all of them.
func readAnnouncements(ctx context.Context, s store.Store) (latest announcements, _ error) {
	listed, err := s.List(ctx, format.AnnouncementPrefix)
	if err != nil {
		return latest, err
	}
	starts := []int{0}
	for _, o := range listed {
		if number, ok := format.ParseAnnouncementName(o.Name); ok && number > 0 {
			starts = append(starts, number)
		}
	}
	for _, start := range slices.Backward(starts) {
		latest, err = readAnnouncementsFrom(ctx, s, start, listed)
		if latest.free > start || err != nil { // otherwise the listing has shown a deleted object
			break
		}
	}
	return latest, err
}

// readAnnouncementsFrom is readAnnouncements from one number on.
func readAnnouncementsFrom(
	ctx context.Context, s store.Store, number int, listed []store.Object,
) (announcements, error) {
	c := &chain{Archive: &Archive{Store: s}}
	for a := (announcements{free: number}); ; a.free++ {
		name := format.AnnouncementName(a.free)
		o, found, err := c.find(ctx, name)
		var id format.Chain
		if found {
			id, err = readListed(ctx, c, o, format.DecodeAnnouncement)
		}
		switch {
		case !found && err == nil, store.Judge(err) == store.Gone:
			return a, nil
		case err == nil:
			a.named = append(a.named, id)
			a.doubtful = ""
		case !concernsOneObject(err) && errs.KindOf(err) != errs.NotSupported:
			return a, err
		case !isListed(listed, name):
			return a, chainInDoubt(err)
		case store.Judge(err) == store.Archived: // a lifecycle rule acts long after listings show the chain
			a.doubtful = ""
		default:
			a.doubtful = name
			a.cause = err
		}
	}
}

// chainsBeside returns the chains in a listing that has the doubtful announcement, and so also the older
// objects of its chain. That takes a listing of the whole store, because each listing may lag on its own.
func (a announcements) chainsBeside(ctx context.Context, s store.Store) (chains []format.Chain, _ error) {
	all, err := s.List(ctx, "")
	if err != nil {
		return nil, err
	}
	if !isListed(all, a.doubtful) {
		return nil, chainInDoubt(a.cause)
	}
	for _, o := range all {
		dir, _, _ := strings.Cut(o.Name, "/")
		if id, ok := format.ParseChain(dir); ok && !slices.Contains(chains, id) {
			chains = append(chains, id)
		}
	}
	return chains, nil
}

func isListed(listed []store.Object, name string) bool {
	return slices.ContainsFunc(listed, func(o store.Object) bool { return o.Name == name })
}

// chainInDoubt returns the error for a stale listing, together with an announcement that cannot be read.
func chainInDoubt(cause error) error {
	err := errs.New(errs.Unavailable, "cannot tell which chain is the latest: %v", cause)
	return hint.Add(err, "try again when the listings of the store have caught up")
}

// HasChain reports whether a store has any object of a chain. A stale listing cannot hide a chain
// that has its first round, which is the first of its objects to be written.
func HasChain(ctx context.Context, s store.Store, id format.Chain) (bool, error) {
	// This request saves the listing of a whole chain. It is not worth a wait.
	if _, err := store.WithPatience(s, 0).Stat(ctx, id.RoundName(0)); err == nil {
		return true, nil
	}
	if objects, err := s.List(ctx, id.Prefix()); len(objects) > 0 || err != nil {
		return len(objects) > 0, err
	}
	return HasEither(ctx, s, id.RoundName(0))
}

// HasEither reports whether a store has a copy of an object that is stored twice. It fails only if it
// finds no copy.
func HasEither(ctx context.Context, s store.Store, name string) (_ bool, failure error) {
	for _, stored := range format.Copies(name) {
		exists, err := store.Has(ctx, s, stored)
		if exists {
			return true, nil
		}
		failure = cmp.Or(failure, err)
	}
	return false, failure
}
