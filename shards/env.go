package shards

import (
	"log/slog"

	"dfs/shards/internal/loop"
)

// env is what the parts of this package have in common. It holds no protocol state.
type env struct {
	cfg    Config
	logger *slog.Logger
	loop   *loop.Loop
}

func newEnv(cfg Config) *env {
	cfg = cfg.withDefaults()
	l := loop.New(loop.Config{
		Self: cfg.Self.Node, Logger: cfg.Logger, Monotonic: cfg.Monotonic, Work: cfg.Work,
	}, cfg.Nodes)
	if nodes := cfg.ViewState.View.Nodes; nodes != nil {
		l.SetNodes(nodes)
	}
	return &env{cfg: cfg, logger: cfg.Logger, loop: l}
}
