package archive

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"dfs/internal/backup/format"
	"dfs/internal/backup/store"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
)

// An Archive is a backup that is open for reading. Only Store is required.
type Archive struct {
	Store store.Store       // with the Policy for its failures
	Keys  format.Identities // without them, only Chains and Verify work
	// Chain, unless it is 0, hides all other chains. UploadedBefore, unless it is zero, hides the
	// objects that the store has received since then.
	//
	// Both help after a break-in. Object lock keeps an attacker from changing objects. But with a
	// node's credentials and public keys, the attacker can add a forged chain that readers would
	// prefer.
	Chain          format.Chain
	UploadedBefore time.Time
	// TempDir is where an Image keeps its index, which has the names of all files. The default is os.TempDir.
	TempDir  string
	InMemory bool // an Image keeps its index in memory, and not in TempDir
	// CacheBytes bounds the contents that a View keeps in TempDir. The default is 1 GiB. A View never takes more than
	// half of the free space.
	CacheBytes int64
	// Progress is told how many bytes of an activity are done. Warn is told of problems that do not
	// end the activity, such as a damaged object with an intact copy. Both may be called
	// concurrently.
	Progress func(activity string, done, total int64)
	Warn     func(error)
}

func (a *Archive) progress(activity string, done, total int64) {
	if a.Progress != nil {
		a.Progress(activity, done, total)
	}
}

func (a *Archive) warn(err error) {
	if a.Warn != nil {
		a.Warn(err)
	}
}

// A chain is a chain as far as it has been listed.
type chain struct {
	*Archive
	id      format.Chain
	count   int                     // of rounds, including any that are missing before the last
	objects map[string]store.Object // the rounds and, after listAll, all others
	listed  bool                    // listAll has succeeded
	// witness is the last of the rounds that the store had when the chain was listed, or "". A deletion
	// of the chain begins with that object.
	witness string
	note    note
	damaged map[string]bool // the objects that Verify has found damaged
	loaded  survey          // of the rounds that load has read
	earlier hlc.Timestamp   // the result of wholeInEarlierChain, if no loaded round is whole

	unknown  map[string]error // why findUnlisted cannot tell whether an object exists
	failures failures
}

// chainIDs is ListChains for the chains that the archive shows.
func (a *Archive) chainIDs(ctx context.Context, known format.Chain) ([]format.Chain, error) {
	if a.Chain == 0 {
		return ListChains(ctx, a.Store, known)
	}
	if exists, err := HasChain(ctx, a.Store, a.Chain); !exists {
		return nil, err
	}
	return []format.Chain{a.Chain}, nil
}

// listChain lists the rounds of a chain.
func (a *Archive) listChain(ctx context.Context, id format.Chain) (*chain, error) {
	c := &chain{Archive: a, id: id, objects: map[string]store.Object{}, damaged: map[string]bool{}}
	// Read the note before listing the rounds. In the other order, the cluster could add a round
	// and a note in between, and the note would make that round seem lost.
	if err := c.fetchNote(ctx); err != nil {
		return nil, err
	}
	if err := c.list(ctx, id.RoundPrefix()); err != nil {
		return nil, err
	}
	for name := range c.objects {
		if number, ok := id.ParseRoundName(name); ok {
			c.count = max(c.count, number+1)
			c.witness = max(c.witness, name)
		}
	}
	// A stray name with a huge number must not make a reader ask for each round before it.
	c.count = min(c.count, 2*len(c.objects)+windowRequests)
	if err := c.findLaterRounds(ctx); err != nil {
		return nil, err
	}
	return c, nil
}

// listChains lists the rounds of all chains, the oldest first. known is as for ListChains.
func (a *Archive) listChains(ctx context.Context, known format.Chain) ([]*chain, error) {
	found, err := a.chainIDs(ctx, known)
	chains := make([]*chain, len(found))
	for i := 0; i < len(found) && err == nil; i++ {
		chains[i], err = a.listChain(ctx, found[i])
	}
	return chains, err
}

func (c *chain) list(ctx context.Context, prefix string) error {
	objects, err := c.Store.List(ctx, prefix)
	for _, o := range objects {
		if c.shows(o) {
			c.objects[o.Name] = o
		}
	}
	return err
}

func (a *Archive) shows(o store.Object) bool {
	return a.UploadedBefore.IsZero() || o.Written.Before(a.UploadedBefore)
}

// listAll lists the parts and packs. It must follow the listing of the rounds. The cluster writes a
// round after the round's objects, so in this order no object of a listed round seems missing, even
// while the cluster is uploading.
func (c *chain) listAll(ctx context.Context) error {
	if c.listed {
		return nil
	}
	for _, prefix := range []string{c.id.PartPrefix(), c.id.PackPrefix()} {
		if err := c.list(ctx, prefix); err != nil {
			return err
		}
	}
	c.listed = true
	return nil
}

// isUnusable reports whether an error concerns only one chain, so that another chain may still be
// readable.
func isUnusable(err error) bool {
	return store.Judge(err) == store.Damaged || errors.Is(err, format.ErrWrongKey) || errs.KindOf(err) == errs.NotSupported
}

// isBeingDeleted reports whether err, from reading the rounds of chains[i], only means that the
// cluster is deleting that chain. A deletion may take hours, and readers must be able to use the
// other chains meanwhile.
//
// The cluster deletes the last chain only when it gives up a full backup, and an earlier chain then
// stays. If no earlier chain is left either, the whole target has gone away, which is an error.
func isBeingDeleted(ctx context.Context, chains []*chain, i int, err error) bool {
	if !errors.Is(err, errVanished) {
		return false
	}
	if i < len(chains)-1 {
		return true
	}
	left, _ := chains[i].chainIDs(ctx, 0)
	return slices.ContainsFunc(left, func(id format.Chain) bool { return id < chains[i].id })
}

func (c *chain) decodeRound(name string, object []byte) (format.Round, error) {
	return format.DecodeRound(name, object, c.Keys)
}

func (c *chain) decrypt(name string, object []byte) ([]byte, error) {
	return format.Decrypt(name, object, c.Keys)
}

func (c *chain) round(ctx context.Context, number int) (format.Round, error) {
	return readEither(ctx, c, c.id.RoundName(number), c.decodeRound)
}

// plainRound is round without a key, so anybody who can write to the store may have altered the result.
func (c *chain) plainRound(ctx context.Context, number int) (format.Round, error) {
	return readEither(ctx, c, c.id.RoundName(number), func(name string, object []byte) (format.Round, error) {
		return format.DecodeRound(name, object, nil)
	})
}

// endBound returns a time that is not before the last cut of a chain whose last round is archived. A
// round is written after its cut, and the first round has no cut.
func (c *chain) endBound(last int) hlc.Timestamp {
	var bound hlc.Timestamp
	for _, name := range format.Copies(c.id.RoundName(last)) {
		if o, listed := c.objects[name]; listed && last > 0 {
			bound = max(bound, hlc.FromTime(o.Written.Add(time.Second)), c.idleUntil()) // a server may round down
		}
	}
	return bound
}

// end returns the last cut of the chain, or 0 if it has none. It decrypts no round, because an old
// chain may be encrypted to a former key, and must not keep the user from reading the other chains.
func (c *chain) end(ctx context.Context) (hlc.Timestamp, error) {
	if c.count == 0 {
		return 0, nil
	}
	r, err := c.plainRound(ctx, c.count-1)
	return max(r.Cut, c.idleUntil()), err
}

// errEnough ends an inOrder early.
var errEnough = errors.New("enough")

// storedRounds returns the rounds by their numbers, up to the first round whose cut is at or after
// t. If a round cannot be read, storedRounds returns the earlier rounds with the error.
//
// Only decryption shows that a round is authentic, but decryption is the main cost of reading a
// round. So storedRounds decrypts only the last round, and checks the others through
// format.Round.Previous. If a digest does not match, storedRounds decrypts each round to find the
// altered round.
func (c *chain) storedRounds(ctx context.Context, t hlc.Timestamp) ([]format.Round, error) {
	collect := func(get func(context.Context, int) (format.Round, error)) (rounds []format.Round, _ error) {
		err := inOrder(ctx, c.count, sameSize(roundSize), get, func(_ int, r format.Round) error {
			rounds = append(rounds, r)
			if r.Cut >= t {
				return errEnough
			}
			return nil
		})
		if err == errEnough {
			err = nil
		}
		return rounds, err
	}
	rounds, err := collect(c.plainRound)
	if len(rounds) == 0 {
		return nil, err
	}
	if c.Keys != nil {
		last, failure := c.round(ctx, len(rounds)-1)
		switch {
		case failure == nil && areAuthentic(rounds, last):
			return rounds, err
		case store.Judge(failure) == store.Again:
			return nil, failure
		}
		rounds, err = collect(c.round)
	}
	for number := 1; number < len(rounds); number++ {
		if fork := c.checkFollows(number, rounds[number], rounds[number-1]); fork != nil {
			return rounds[:number], fork
		}
	}
	if errors.Is(err, errs.NotSupported) && len(rounds) > 0 { // an upgrade was finalized
		err = hint.Add(err, "use the release that made the backup, or a later one; this release can read up to --at %v",
			cutBefore(rounds, len(rounds)))
	}
	return rounds, err
}

// areAuthentic reports whether the first rounds of a chain are those that the cluster has written. last
// is the last of them, after decryption.
func areAuthentic(rounds []format.Round, last format.Round) bool {
	want := last.Digest()
	for _, r := range slices.Backward(rounds) {
		if r.Digest() != want {
			return false
		}
		want = r.Previous
	}
	return true
}

// checkFollows fails with errs.Corrupt unless the round with a number builds on the round before it.
//
// In a store without conditional writes, a copy of the cluster can replace a round on which the
// original has already built. Applying the later rounds would mix the files of two clusters.
func (c *chain) checkFollows(number int, r, before format.Round) error {
	if before.Matches(r.Previous) {
		return nil
	}
	return errs.New(errs.Corrupt, "%s does not build on the round before it, which was replaced, as by a copy of the cluster",
		c.Store.Location().URL(c.id.RoundName(number)))
}

// rounds returns the rounds up to the first round whose cut is at or after t. If a round cannot be
// read, rounds returns the earlier rounds with the error. Each period of idleness appears as an
// extra round without runs, so an index into the result is not the number of a stored round.
func (c *chain) rounds(ctx context.Context, t hlc.Timestamp) (rounds []format.Round, _ error) {
	reached := func() bool { return len(rounds) > 0 && cutBefore(rounds, len(rounds)) >= t }
	addIdle := func(until hlc.Timestamp) {
		if len(rounds) == 0 || until <= cutBefore(rounds, len(rounds)) || reached() {
			return
		}
		idle := rounds[len(rounds)-1]
		idle.After = idle.Cut
		idle.Cut = until
		idle.Runs = nil
		idle.Thinned = 0
		rounds = append(rounds, idle)
	}
	stored, err := c.storedRounds(ctx, t)
	for _, r := range stored {
		addIdle(r.After)
		if !reached() {
			rounds = append(rounds, r)
		}
	}
	if err == nil {
		addIdle(c.idleUntil())
	}
	// The runs after the last cut belong to an attempt that never completed.
	for n := len(rounds); n > 0 && rounds[n-1].Cut == cutBefore(rounds, n-1); n-- {
		rounds = rounds[:n-1]
	}
	return rounds, err
}

// cutBefore returns the cut of rounds[number-1], or 0 if number is 0.
func cutBefore(rounds []format.Round, number int) hlc.Timestamp {
	if number <= 0 {
		return 0
	}
	return rounds[number-1].Cut
}

// ChainInfo describes a chain. Timestamps are in Unix nanoseconds.
type ChainInfo struct {
	Name   string        `json:"name"`
	Rounds int           `json:"rounds"`
	First  hlc.Timestamp `json:"first"` // the cut of the full backup, which has the cluster's history until then
	Last   hlc.Timestamp `json:"last"`  // the last cut; First and Last are 0 if the full backup is incomplete
	Bytes  int64         `json:"bytes"` // in the store
	Gaps   []hlc.Gap     `json:"gaps,omitempty"`
	Damage string        `json:"damage,omitempty"` // why the moments after Whole lack something
	Whole  hlc.Timestamp `json:"whole"`            // the last cut up to which the store lists all objects, or 0
	// Archived says that the rounds must be thawed before they can be read. First, Last and Whole are then 0.
	Archived bool `json:"archived,omitempty"`
}

// Chains describes the chains, the oldest first. It fails with errs.NotFound if the store has no backup.
func (a *Archive) Chains(ctx context.Context) (infos []ChainInfo, _ error) {
	chains, err := a.findChains(ctx)
	if err != nil {
		return nil, err
	}
	for i, c := range chains {
		rounds, s, err := c.inspect(ctx, hlc.Latest)
		if isBeingDeleted(ctx, chains, i, err) {
			continue
		}
		info := ChainInfo{Name: c.id.String(), Rounds: c.count, Last: cutBefore(rounds, len(rounds))}
		if store.Judge(err) == store.Archived {
			if err := c.listAll(ctx); err != nil {
				return nil, err
			}
			infos = append(infos, ChainInfo{Name: info.Name, Rounds: c.count, Bytes: c.bytes(), Archived: true})
			continue
		}
		if err != nil && store.Judge(err) != store.Damaged {
			return nil, err
		}
		if damage := cmp.Or(err, s.flaw, c.missingEnd()); damage != nil {
			info.Damage = damage.Error()
		}
		info.First = firstCut(rounds)
		info.Whole = s.whole
		for i, r := range rounds {
			if r.Thinned != 0 {
				info.Gaps = append(info.Gaps, hlc.Gap{After: cutBefore(rounds, i), Before: r.Thinned})
			}
		}
		info.Bytes = c.bytes()
		infos = append(infos, info)
	}
	return infos, nil
}

func (c *chain) bytes() (sum int64) {
	for _, o := range c.objects {
		sum += o.Size
	}
	return sum
}

// findChains is listChains, and fails with errs.NotFound if there is none.
func (a *Archive) findChains(ctx context.Context) ([]*chain, error) {
	chains, err := a.listChains(ctx, 0)
	switch target := a.Store.Location().Target; {
	case err != nil || len(chains) > 0:
		return chains, err
	case a.Chain != 0:
		return nil, hint.Add(errs.New(errs.NotFound, "there is no chain %v at %s", a.Chain, target),
			"pass --chain a name from: dfs backup status %s", hint.Quote(target))
	default:
		if has, _ := store.Has(ctx, a.Store, format.DescriptorName); has {
			return nil, hint.Add(errs.New(errs.NotFound, "%s lists no chain", target),
				"if the backup has only just begun, try again later")
		}
		return nil, hint.Add(errs.New(errs.NotFound, "there is no backup at %s", target),
			"give the target as it was given to dfs backup init")
	}
}
