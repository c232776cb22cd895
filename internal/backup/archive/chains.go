package archive

import (
	"cmp"
	"context"
	"slices"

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
	candidates, _, err := readAnnouncements(ctx, s)
	if err != nil {
		return nil, err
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
	latest, free, err := readAnnouncements(ctx, s)
	if err != nil || len(latest) > 0 && latest[len(latest)-1] == id {
		return err
	}
	name := format.AnnouncementName(free)
	return s.Create(ctx, name, format.EncodeAnnouncement(name, id), nil)
}

// readAnnouncements returns the chains of the last listed announcement and of all later ones, and the
// number after those. A lifecycle rule may have deleted earlier announcements, or all of them.
func readAnnouncements(ctx context.Context, s store.Store) (latest []format.Chain, free int, _ error) {
	listed, err := s.List(ctx, format.AnnouncementPrefix)
	if err != nil {
		return nil, 0, err
	}
	starts := []int{0}
	for _, o := range listed {
		if number, ok := format.ParseAnnouncementName(o.Name); ok && number > 0 {
			starts = append(starts, number)
		}
	}
	for _, start := range slices.Backward(starts) {
		latest, free, err = readAnnouncementsFrom(ctx, s, start, listed)
		if free > start || err != nil { // otherwise the listing has shown a deleted object
			break
		}
	}
	return latest, free, err
}

// readAnnouncementsFrom is readAnnouncements from one number on.
//
// It skips a listed announcement that is damaged, archived or unreadable, because the listing then has
// the older objects of that chain too. Only an unlisted announcement is a sign of a stale listing.
func readAnnouncementsFrom(
	ctx context.Context, s store.Store, number int, listed []store.Object,
) (named []format.Chain, free int, _ error) {
	c := &chain{Archive: &Archive{Store: s}}
	for ; ; number++ {
		name := format.AnnouncementName(number)
		o, found, err := c.find(ctx, name)
		var id format.Chain
		if found {
			id, err = readListed(ctx, c, o, format.DecodeAnnouncement)
		}
		isListed := slices.ContainsFunc(listed, func(o store.Object) bool { return o.Name == name })
		switch {
		case !found && err == nil, store.Judge(err) == store.Gone:
			return named, number, nil
		case err == nil:
			named = append(named, id)
		case !concernsOneObject(err) && errs.KindOf(err) != errs.NotSupported:
			return nil, 0, err
		case !isListed:
			err = errs.New(errs.Unavailable, "cannot tell which chain is the latest: %v", err)
			return nil, 0, hint.Add(err, "try again later, or name a chain with --chain")
		}
	}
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
