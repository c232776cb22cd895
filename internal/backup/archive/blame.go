package archive

import (
	"context"
	"sync"
	"time"

	"dfs/internal/backup/format"
	"dfs/internal/backup/store"
)

// A store gives the same answers when it is down and when it cannot return one object, as for lack
// of one disk. A reader must stop in the first case, and go on with the other objects in the second.
// So when a request has failed for good, the reader asks for the descriptor. If the store answers
// that, the error concerns only the object, and means store.Unreadable (BA6).

const (
	// controlTimeout bounds the requests for the descriptor.
	controlTimeout = 5 * time.Second
	// A store may fail for thousands of objects, and the full patience for each would add up to days. So
	// once manyFailures objects have used up their patience, the next objects get only briefPatience. That
	// ends when no object has failed for forgetAfter.
	manyFailures  = 4
	briefPatience = 2 * time.Second
	forgetAfter   = 10 * time.Minute
)

// failures remembers the objects that have used up their patience while the store answered for others.
type failures struct {
	mu    sync.Mutex
	names map[string]bool // at most manyFailures
	last  time.Time
}

func (f *failures) add(name string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if time.Since(f.last) > forgetAfter {
		f.names = map[string]bool{}
	}
	if len(f.names) < manyFailures {
		f.names[name] = true
	}
	f.last = time.Now()
}

// suspects reports whether an object gets only briefPatience.
func (f *failures) suspects(name string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return time.Since(f.last) <= forgetAfter && (f.names[name] || len(f.names) == manyFailures)
}

// ask makes a call that concerns one object, and passes its error through blame.
func (c *chain) ask(ctx context.Context, name string, call func(store.Store) error) error {
	if c.failures.suspects(name) {
		err := c.blame(ctx, name, call(store.WithPatience(c.Store, briefPatience)))
		// An outage of the whole store still gets the full patience.
		if store.Judge(err) != store.Again {
			return err
		}
	}
	return c.blame(ctx, name, call(c.Store))
}

// blame makes an error that means Again or Denied mean Unreadable, if the store answers for another object.
func (c *chain) blame(ctx context.Context, name string, err error) error {
	meaning := store.Judge(err)
	if meaning != store.Again && meaning != store.Denied || !c.answersBesides(ctx, name) {
		return err
	}
	if meaning == store.Again {
		c.failures.add(name)
	}
	return store.OfOneObject(err)
}

// answersBesides reports whether the store answers at once for a copy of the descriptor other than name.
func (c *chain) answersBesides(ctx context.Context, name string) bool {
	ctx, cancel := context.WithTimeout(ctx, controlTimeout)
	defer cancel()
	impatient := store.WithPatience(c.Store, 0)
	for _, other := range format.Copies(format.DescriptorName) {
		if other == name {
			continue
		}
		object, err := impatient.Read(ctx, store.Object{Name: other})
		if err == nil { // a proxy may answer every request with a page about its maintenance
			_, err = format.DecodeDescriptor(object)
		}
		switch store.Judge(err) {
		case store.OK, store.Gone, store.Archived:
			return true
		}
	}
	return false
}

// download is store.Store.Read through ask.
func (c *chain) download(ctx context.Context, o store.Object) (object []byte, _ error) {
	err := c.ask(ctx, o.Name, func(s store.Store) (err error) {
		object, err = s.Read(ctx, o)
		return err
	})
	return object, err
}

// concernsOneObject reports whether the error of a read leaves the other objects readable.
func concernsOneObject(err error) bool {
	meaning := store.Judge(err)
	return meaning == store.Damaged || meaning == store.Archived || meaning == store.Unreadable
}
