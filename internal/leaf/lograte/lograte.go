package lograte

import (
	"context"
	"log/slog"
	"sync"

	"golang.org/x/time/rate"
)

const (
	burst       = 20
	maxMessages = 1024 // further messages share one limit
)

// Limit returns a logger that drops the warnings and errors whose message is too frequent, whatever
// their attributes. The next one that passes has the attribute "dropped" with their number. Limit
// returns log itself if that is nil or already limited.
func Limit(log *slog.Logger) *slog.Logger {
	if log == nil {
		return nil
	}
	if _, limited := log.Handler().(handler); limited {
		return log
	}
	return slog.New(handler{log.Handler(), &limits{messages: map[string]*limit{}}})
}

type auditKey struct{}

// Audit returns a context whose records are never dropped.
func Audit(ctx context.Context) context.Context { return context.WithValue(ctx, auditKey{}, true) }

type handler struct {
	slog.Handler
	limits *limits
}

type limits struct {
	mu       sync.Mutex
	messages map[string]*limit
}

type limit struct {
	rate    *rate.Limiter
	dropped int
}

// Handle implements slog.Handler.
func (h handler) Handle(ctx context.Context, r slog.Record) error {
	if r.Level >= slog.LevelWarn && ctx.Value(auditKey{}) == nil {
		dropped, ok := h.limits.admit(&r)
		if !ok {
			return nil
		}
		if dropped > 0 {
			r = r.Clone()
			r.AddAttrs(slog.Int("dropped", dropped))
		}
	}
	return h.Handler.Handle(ctx, r)
}

func (l *limits) admit(r *slog.Record) (dropped int, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	key := r.Message
	if l.messages[key] == nil && len(l.messages) >= maxMessages {
		key = ""
	}
	m := l.messages[key]
	if m == nil {
		m = &limit{rate: rate.NewLimiter(1, burst)}
		l.messages[key] = m
	}
	if !m.rate.AllowN(r.Time, 1) {
		m.dropped++
		return 0, false
	}
	dropped = m.dropped
	m.dropped = 0
	return dropped, true
}

// WithAttrs implements slog.Handler.
func (h handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return handler{h.Handler.WithAttrs(attrs), h.limits}
}

// WithGroup implements slog.Handler.
func (h handler) WithGroup(name string) slog.Handler {
	return handler{h.Handler.WithGroup(name), h.limits}
}
