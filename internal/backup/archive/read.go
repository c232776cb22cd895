package archive

import (
	"bytes"
	"context"
	"errors"
	"time"

	"dfs/internal/backup/format"
	"dfs/internal/backup/store"
	"dfs/internal/leaf/errs"
)

// This file has the rules by which a reader calls an object damaged or missing (BA6). Both verdicts
// are of kind errs.Corrupt, and have consequences: a restore gives up the files of such a pack for
// good. Any other failure keeps the meaning that store.Judge gives it.

// Patience is the store.Policy.Patience of a command, so that a restore of hours outlasts a restart
// of the server.
const Patience = 90 * time.Second

// errVanished is the error for an object that has gone together with its chain. It must not count
// as damage, because the object may be back once the target is mounted again.
var errVanished = errs.New(errs.Unavailable,
	"it has disappeared with its chain: the chain has expired, or the target is away, like a share that is not mounted")

// A decoder checks an object, and returns its contents.
type decoder[T any] = func(name string, object []byte) (T, error)

// read returns what decode makes of an object. It fails with errs.Corrupt if the object is missing
// or damaged.
func read[T any](ctx context.Context, c *chain, name string, decode decoder[T]) (none T, _ error) {
	url := c.Store.Location().URL(name)
	if o, listed := c.objects[name]; listed {
		v, err := readListed(ctx, c, o, decode)
		if store.Judge(err) != store.Gone {
			return v, err
		}
	}
	o, found, err := c.find(ctx, name)
	if err != nil {
		return none, err
	}
	if !found {
		return none, c.explainAbsence(ctx, name)
	}
	v, err := readListed(ctx, c, o, decode)
	if store.Judge(err) == store.Gone {
		// A stale listing may still have a chain that has expired, so only a request by name shows
		// that the chain stays.
		if _, err := c.Store.Stat(ctx, c.witness); c.witness != "" && err == nil {
			return none, errs.Wrap(errs.IO, store.ErrUnreadable, "%s is listed, but cannot be found", url)
		}
		return none, errs.Wrap(errs.Unavailable, errVanished, "%s is listed, but cannot be found", url)
	}
	return v, err
}

// find looks for an object by its name, with the evidence of store.Find.
func (c *chain) find(ctx context.Context, name string) (o store.Object, found bool, _ error) {
	err := c.ask(ctx, name, func(s store.Store) (err error) {
		o, err = store.Find(ctx, s, name)
		return err
	})
	if store.Judge(err) == store.Gone {
		return o, false, nil
	}
	return o, err == nil && c.shows(o), c.orVanished(name, err)
}

// orVanished returns errVanished if the bucket or the directory has gone, and otherwise err.
func (c *chain) orVanished(name string, err error) error {
	if errors.Is(err, store.ErrNoStore) {
		return errs.Wrap(errs.Unavailable, errVanished, "%s", c.Store.Location().URL(name))
	}
	return err
}

// explainAbsence returns the error for an object that the store does not have. The mount point of a
// share that was unmounted has no objects either, and nor has a chain that has expired meanwhile.
// So the object counts as missing only if c.witness is still there.
func (c *chain) explainAbsence(ctx context.Context, name string) error {
	url := c.Store.Location().URL(name)
	if c.witness != "" {
		stays, err := store.Has(ctx, c.Store, c.witness)
		if err != nil {
			return c.orVanished(name, err)
		}
		if !stays {
			return errs.Wrap(errs.Unavailable, errVanished, "%s", url)
		}
	}
	return errs.New(errs.Corrupt, "%s is missing", url)
}

// readListed returns what decode makes of an entry of a listing. The object counts as damaged only if
// two downloads have the same wrong bytes, because the bytes may also have changed on their way.
func readListed[T any](ctx context.Context, c *chain, o store.Object, decode decoder[T]) (none T, _ error) {
	url := c.Store.Location().URL(o.Name)
	var wrong []byte
	for isFirst := true; ; isFirst = false {
		object, err := c.download(ctx, o)
		if store.Judge(err) == store.Damaged {
			return none, errs.New(errs.Corrupt, "%s is damaged: it is too large", url)
		}
		if err != nil {
			return none, c.orVanished(o.Name, err)
		}
		v, err := decode(o.Name, object)
		switch {
		case err == nil:
			return v, nil
		case store.Judge(err) != store.Damaged:
			return none, errs.Wrap(errs.KindOf(err), err, "cannot read %s", url)
		case isFirst:
			wrong = object
		case bytes.Equal(object, wrong):
			return none, errs.Wrap(errs.Corrupt, err, "%s is damaged", url)
		default:
			return none, errs.Wrap(errs.IO, store.ErrUnreadable, "each download of %s has other bytes", url)
		}
	}
}

// readEither is like read, for an object that is stored twice. It reports damage only if both
// copies are damaged. If one copy merely cannot be read at present, a later try may still succeed.
func readEither[T any](ctx context.Context, c *chain, name string, decode decoder[T]) (T, error) {
	names := format.Copies(name)
	v, first := read(ctx, c, names[0], decode)
	meaning := store.Judge(first)
	if !concernsOneObject(first) {
		return v, first
	}
	v, second := read(ctx, c, names[1], decode)
	switch {
	case second == nil && meaning == store.Archived:
		return v, nil
	case second == nil:
		c.warn(errs.Wrap(errs.KindOf(first), first, "using its copy"))
		return v, nil
	case meaning != store.Damaged:
		return v, first
	case store.Judge(second) == store.Damaged:
		return v, errs.New(errs.Corrupt, "%v, and %v", first, second)
	}
	return v, second
}

// findUnlisted adds to c.objects the objects of some rounds that a stale listing has left out. It
// stops at the first missing object of each run, which is all that a survey needs. An object for
// which the store gives no answer goes into c.unknown.
func (c *chain) findUnlisted(ctx context.Context, rounds []format.Round) error {
	var unlisted []format.Run
	for _, r := range rounds {
		for _, run := range r.Runs {
			if !c.listsAllOf(run) {
				unlisted = append(unlisted, run)
			}
		}
	}
	type finding struct {
		store.Object
		err error
	}
	get := func(ctx context.Context, i int) (findings []finding, _ error) {
		for copies := range c.id.Objects(unlisted[i]) {
			mayExist := false
			for _, name := range copies {
				if _, listed := c.objects[name]; listed {
					mayExist = true
					continue
				}
				o, found, err := c.find(ctx, name)
				if err != nil && !concernsOneObject(err) {
					return nil, err
				}
				if found || err != nil {
					mayExist = true
					o.Name = name
					findings = append(findings, finding{o, err})
				}
			}
			if !mayExist {
				break
			}
		}
		return findings, nil
	}
	var all []finding
	err := inOrder(ctx, len(unlisted), sameSize(roundSize), get, func(_ int, findings []finding) error {
		all = append(all, findings...)
		return nil
	})
	c.unknown = map[string]error{}
	for _, f := range all {
		if f.err != nil {
			c.unknown[f.Name] = f.err
		} else {
			c.objects[f.Name] = f.Object
		}
	}
	return err
}

func (c *chain) listsAllOf(run format.Run) bool {
	for copies := range c.id.Objects(run) {
		for _, name := range copies {
			if _, listed := c.objects[name]; !listed {
				return false
			}
		}
	}
	return true
}

// findLaterRounds adds the rounds after the last listed one. A stale listing lacks the newest
// objects, and a reader that trusted the listing would pass off an older moment as the latest.
func (c *chain) findLaterRounds(ctx context.Context) error {
	for {
		o, found, err := c.find(ctx, c.id.RoundName(c.count))
		if !found {
			return err
		}
		c.objects[o.Name] = o
		c.witness = o.Name
		c.count++
	}
}
