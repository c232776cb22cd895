package ui

import (
	"context"
	"errors"
	"io/fs"
	"net/url"
	"path"
	"strings"
	"time"

	"dfs/internal/api/mountcall"
	"dfs/internal/cli/history"
	"dfs/internal/leaf/errs"
)

// searchTime limits each of the two searches, so that a large tree yields the nearest matches.
const searchTime = 10 * time.Second

// matches is the result of a search.
type matches[T any] struct {
	Items   []T  `json:"items"`             // at most pageSize
	Partial bool `json:"partial,omitempty"` // the search stopped at a limit
	Gaps    bool `json:"gaps,omitempty"`    // as in listing
	Omitted int  `json:"omitted,omitempty"` // as in listing
}

// add adds an item if there is room, and reports whether there was.
func (m *matches[T]) add(item T) bool {
	if len(m.Items) == pageSize {
		m.Partial = true
		return false
	}
	m.Items = append(m.Items, item)
	return true
}

// nameMatches reports whether the last name of a path contains a text, or matches it as a pattern of the
// shell. A text with a slash is compared with the whole path. Case is ignored.
func nameMatches(name, text string) bool {
	if !strings.Contains(text, "/") {
		name = path.Base(name)
	}
	name = strings.ToLower(name)
	text = strings.ToLower(text)
	matched, _ := path.Match(text, name) // a malformed pattern is only a text
	return matched || strings.Contains(name, text)
}

// search finds the entries below the directory path at the time at that match name, nearest first.
func (s *Server) search(ctx context.Context, q url.Values) (any, error) {
	top, err := s.locate(ctx, q.Get("path"), q.Get("at"))
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, searchTime)
	defer cancel()
	found := matches[entry]{Items: []entry{}}
	users := userNames{}
	for queue := []place{top}; len(queue) > 0 && !found.Partial; queue = queue[1:] {
		dir, entries, err := s.readDir(ctx, queue[0])
		switch {
		case errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled):
			found.Partial = true
			continue
		case err != nil && (queue[0] == top || errors.Is(err, errs.IO)):
			return nil, err
		case err != nil:
			found.Omitted++
			continue
		}
		for _, d := range entries {
			child := queue[0].child(d.Name())
			if nameMatches(child.path, q.Get("name")) && !found.add(entryOf(dir, d, users)) {
				break
			}
			if d.Type() == fs.ModeDir {
				queue = append(queue, child)
			}
		}
		dir.Close()
	}
	return found, nil
}

// searchDeleted finds what was removed below the directory path and matches name, newest first.
func (s *Server) searchDeleted(ctx context.Context, q url.Values) (any, error) {
	t, err := s.target(q.Get("path"))
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, searchTime)
	defer cancel()
	var log mountcall.LogReply
	found := matches[version]{Items: []version{}, Partial: true}
	users := userNames{}
	// A call that runs out of time returns nothing, so the first one asks only for the newest removals.
	for limit := minEvents; limit <= maxEvents && found.Partial; limit *= 10 {
		longer, err := history.Deleted(ctx, t, history.LogOptions{Limit: limit})
		if ctx.Err() != nil {
			break
		} else if err != nil {
			return nil, err
		}
		log = longer
		found.Partial = len(longer.Events) == limit
	}
	for _, e := range described(log.Events) {
		if nameMatches(pathOf(e), q.Get("name")) && !found.add(deletedVersion(e, users)) {
			break
		}
	}
	found.Gaps = len(log.Gaps) > 0
	return found, nil
}
