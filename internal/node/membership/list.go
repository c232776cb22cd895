package membership

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/host/config"
	"dfs/internal/identity"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/node/datadir"
	"dfs/internal/rpc"
)

const (
	// surveyPeriod is the pause before a program without a node asks the others again.
	surveyPeriod = 200 * time.Millisecond
	// objectionPause is the further pause before List.MayFound is asked again.
	objectionPause = time.Second
	// listTokenLifetime only has to cover one attempt to join, and the skew of the clocks.
	listTokenLifetime = 10 * time.Minute
)

// introduceMethod asks a program on a List whether it has a node. It fails with errs.Invalid if their
// configurations differ, with errs.Lost if the sender's former node must not be replaced without the
// operator, and with errs.Unavailable if the node cannot admit the sender at present.
const introduceMethod rpc.Method[introduction, standing] = "introduce"

// An introduction comes from a program whose directory has no node.
type introduction struct {
	Build     dataformat.Build // see rpc.BuildOf
	Cluster   string
	Addresses []string
	From, To  string
}

// A standing answers an introduction. It has one of its fields.
type standing struct {
	Token string // admits the sender to the cluster
	Empty string // the receiver has no node either, and has not had one since it chose this random text
}

// A List is the addresses of all nodes of a cluster, and a secret that they share. It replaces the
// operator who would run Init on one machine and carry tokens to the others.
type List struct {
	// Elastic lets a node admit programs that have another list, so that the cluster can grow without a
	// restart. Programs without a node must still agree, because they may found a cluster (ND21).
	Elastic bool
	// MayFound, if it is set, is asked before a cluster is founded. While it fails, Enter logs why and waits.
	MayFound func(context.Context) error

	addresses []string // sorted
	secret    *identity.Secret
}

// NewList returns the list with these addresses in any order. It fails with errs.Invalid.
func NewList(addresses []string, secret string) (_ *List, err error) {
	l := &List{addresses: slices.Sorted(slices.Values(addresses))}
	if n := len(addresses); n < 2 || n > config.MaxNodes { // one alone cannot tell that it has lost its directory
		return nil, errs.New(errs.Invalid, "the list needs 2 to %d addresses, and has %d", config.MaxNodes, n)
	}
	for i, address := range l.addresses {
		if err := config.CheckDialable(address); err != nil {
			return nil, errs.Wrap(errs.Invalid, err, "the list has an unusable address")
		}
		if i > 0 && address == l.addresses[i-1] {
			return nil, errs.New(errs.Invalid, "the list has %s twice", address)
		}
	}
	l.secret, err = identity.NewSecret(secret)
	return l, err
}

// Check fails with errs.Invalid unless the node's own address is on the list.
func (l *List) Check(c config.Config) error {
	if !slices.Contains(l.addresses, c.Advertised()) {
		return errs.New(errs.Invalid, "the address of this node, %s, is not on the list %v", c.Advertised(), l.addresses)
	}
	return nil
}

// Enter creates the data directory of a node, by Join if a program on the list has a node. The first
// on the list calls Init instead if all are reachable and none has one (ND21). Enter waits until either
// is possible, and then fails with errs.Unavailable and the reasons if ctx ends first. It fails with
// errs.Invalid if at least half of the programs have another list or secret, and with errs.Lost if the
// node that had this address cannot be replaced without losing data.
func (l *List) Enter(ctx context.Context, c config.Config, log *slog.Logger) (*Created, error) {
	c = c.WithDefaults()
	lock, err := datadir.LockEmpty(c.Data) // fail before the wait
	if err != nil {
		return nil, err
	}
	lock.Release()
	for {
		token, err := l.await(ctx, c, log)
		if err != nil {
			return nil, err
		} else if token == "" {
			return Init(c)
		}
		created, err := Join(ctx, token, c)
		switch errs.KindOf(err) {
		case errs.Unavailable, errs.Busy, errs.Exists, errs.AccessDenied: // the cluster has changed since
			log.Warn("failed to join; retrying", "reason", err)
			if tasks.Sleep(ctx, surveyPeriod) {
				continue
			}
			err = errors.Join(err, ctx.Err())
		}
		return created, err
	}
}

// await returns a token, or "" if this program must found the cluster. Meanwhile it tells the others
// that it has no node.
func (l *List) await(ctx context.Context, c config.Config, log *slog.Logger) (token string, _ error) {
	listener, err := net.Listen("tcp", c.Listen)
	if err != nil {
		return "", config.WithListenHint(err, c.Listen)
	}
	defer l.answerEmpty(listener, c)()
	var last survey
	for {
		s := l.survey(ctx, c)
		// Equal answers show that all were empty at one time, between the two surveys.
		found := len(s.failures) == 0 && maps.Equal(s.empty, last.empty) && c.Advertised() == l.addresses[0]
		if found && l.MayFound != nil {
			s.objection = l.MayFound(ctx)
		}
		switch {
		case ctx.Err() != nil:
			if last.empty == nil {
				last = s
			}
			return "", errs.Wrap(errs.Unavailable, ctx.Err(), "%s has no node, and %s", c.Data, last.explain())
		case s.token != "":
			return s.token, nil
		case s.lost != nil:
			return "", s.lost
		case 2*s.differing >= len(l.addresses):
			return "", errs.New(errs.Invalid, "the other programs are configured differently: %s", s.reasons())
		case s.objection != nil:
			if last.objection == nil {
				log.Warn("all on the list are empty, but this program founds no cluster", "reason", hint.Text(s.objection))
			}
			tasks.Sleep(ctx, objectionPause)
		case found:
			return "", nil
		case s.reasons() != last.reasons():
			log.Warn("this program has no node yet", "reason", s.explain())
		}
		last = s
		tasks.Sleep(ctx, surveyPeriod)
	}
}

// A survey holds the answers of all other programs on a list.
type survey struct {
	token     string
	empty     map[string]string // standing.Empty, by address
	failures  []string
	differing int   // failures that come from another list or secret
	lost      error // a failure of kind errs.Lost
	objection error // of List.MayFound
}

func (s *survey) reasons() string {
	return strings.Join(slices.Sorted(slices.Values(s.failures)), "; ")
}

func (s *survey) explain() string {
	if len(s.failures) == 0 {
		return "waits for the first on the list to found the cluster"
	}
	return "waits for a quorum to admit it, or for all on the list to found a new cluster (" + s.reasons() + ")"
}

func (l *List) survey(ctx context.Context, c config.Config) survey {
	ctx, cancel := context.WithTimeout(ctx, messageTimeout)
	defer cancel()
	s := survey{empty: map[string]string{}}
	var mu sync.Mutex
	var asking sync.WaitGroup
	for _, address := range l.addresses {
		if address == c.Advertised() {
			continue
		}
		asking.Go(func() {
			answer, err := l.ask(ctx, introduction{dataformat.Self(), c.Cluster, l.addresses, c.Advertised(), address})
			mu.Lock()
			defer mu.Unlock()
			switch kind := errs.KindOf(err); {
			case err == nil && answer.Token != "":
				s.token = answer.Token
				cancel()
			case err == nil:
				s.empty[address] = answer.Empty
			case kind == errs.Lost:
				s.lost = err
			case errors.Is(err, identity.ErrOtherSecret), rpc.Answered(err) && kind != errs.Unavailable:
				s.differing++
			}
			if err != nil {
				s.failures = append(s.failures, fmt.Sprintf("%s: %v", address, err))
			}
		})
	}
	asking.Wait()
	return s
}

func (l *List) ask(ctx context.Context, q introduction) (standing, error) {
	nc, err := new(net.Dialer).DialContext(ctx, "tcp", q.To)
	if err != nil {
		return standing{}, errs.Wrap(errs.Unavailable, err, "connect")
	}
	defer nc.Close()
	secured, err := l.secret.Dial(ctx, nc)
	if errors.Is(err, identity.ErrOtherSecret) {
		return standing{}, err
	} else if err != nil {
		return standing{}, errs.Wrap(errs.Unavailable, err, "what listens there was not started with a list")
	}
	return introduceMethod.Call(ctx, rpc.Over(secured, maxMessage), q)
}

// answerEmpty answers introductions until the caller calls stop, which closes the listener.
func (l *List) answerEmpty(listener net.Listener, c config.Config) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	empty := standing{Empty: rand.Text()}
	var serving sync.WaitGroup
	serving.Go(func() {
		for ctx.Err() == nil {
			nc, err := listener.Accept()
			if err != nil {
				tasks.Sleep(ctx, surveyPeriod) // the process may be out of file descriptors
				continue
			}
			serving.Go(func() {
				ctx, cancel := context.WithTimeout(ctx, messageTimeout)
				defer cancel()
				context.AfterFunc(ctx, func() { nc.Close() })
				if secured, err := l.secret.Accept(ctx, nc); err == nil {
					l.answer(secured, c, false, func(string) (standing, error) { return empty, nil })
				}
			})
		}
	})
	return func() {
		cancel()
		listener.Close()
		serving.Wait()
	}
}

// answer serves one introduction on an authenticated connection. It calls decide with the sender's
// address if their configurations agree.
func (l *List) answer(nc net.Conn, c config.Config, anyList bool, decide func(from string) (standing, error)) {
	_ = nc.SetDeadline(time.Now().Add(messageTimeout))
	var q introduction
	var answer standing
	message, err := rpc.ReadRequest(nc, maxMessage)
	if theirs := rpc.BuildOf(message.Body); err == nil && !theirs.Formats.Overlaps(dataformat.Supported()) {
		err = errs.New(errs.NotSupported, "it runs %v, and this program runs %v", dataformat.Self(), theirs)
	}
	if err == nil {
		q, err = introduceMethod.Argument(message)
	}
	switch {
	case err != nil:
	case !anyList && !slices.Equal(q.Addresses, l.addresses):
		err = errs.New(errs.Invalid, "its list is %v, not %v", l.addresses, q.Addresses)
	case q.Cluster != c.Cluster:
		err = errs.New(errs.Invalid, "its cluster is %q, not %q", c.Cluster, q.Cluster)
	case q.To != c.Advertised():
		err = errs.New(errs.Invalid, "the program there has the address %s", c.Advertised())
	default:
		answer, err = decide(q.From)
	}
	_ = rpc.Write(nc, rpc.Reply(answer, err)) // the sender asks again
}

// CheckNodes fails with errs.Invalid if the list lacks half of a node's cluster. That half could go on
// serving while the programs on the list found another cluster (ND21). Fewer may be missing, because an
// operator who exchanges a machine cannot change the list and the cluster at once.
func (l *List) CheckNodes(st *control.Status) error {
	var missing []string
	for _, n := range st.Nodes {
		if !slices.Contains(l.addresses, n.Address) {
			missing = append(missing, n.Address)
		}
	}
	if 2*len(missing) < len(st.Nodes) {
		return nil
	}
	return hint.Add(errs.New(errs.Invalid, "the list %v lacks the nodes of the cluster at %v", l.addresses, missing),
		"list every node; if the addresses have changed, run dfs node move first")
}

// Formed reports whether a node has enough peers to survive the loss of its disk. Until then its
// program should not use it, because the others would found another cluster after such a loss.
func (l *List) Formed(st *control.Status, restart bool) bool {
	need := len(l.addresses)/2 + 1
	configured := 0
	for _, n := range st.Nodes {
		if !n.Expected {
			configured++
		}
	}
	if restart {
		return configured >= need
	}
	need = max(need, min(3, len(l.addresses))) // two nodes do not survive a failure
	return configured >= need && len(st.Groups) > 1 && !slices.ContainsFunc(st.Groups, func(g control.Group) bool {
		return g.Shards > 0 && len(g.Nodes) < min(need, st.Replicas)
	})
}

// ServeList makes the node admit the programs on l. Call it before Connect.
func (m *Manager) ServeList(l *List, groups Groups) {
	m.list = l
	m.groups = groups
	m.creds.Secret = l.secret
}

func (m *Manager) serveIntroduction(ctx context.Context, nc net.Conn) {
	ctx, cancel := context.WithTimeout(ctx, messageTimeout/2)
	defer cancel()
	m.list.answer(nc, m.cfg, m.list.Elastic, func(from string) (standing, error) {
		token, err := m.listToken(ctx, from)
		if err != nil && errs.KindOf(err) != errs.Lost {
			err = errs.New(errs.Unavailable, "it is node %d, and cannot admit this one yet: %v", m.cfg.ID, err)
		}
		return standing{Token: token}, err
	})
}

// listToken returns a token for the program at an address. If the cluster has a node there, that has
// lost its directory, and the token replaces it.
func (m *Manager) listToken(ctx context.Context, address string) (string, error) {
	if !m.engine.Serving() {
		return "", errs.New(errs.Unavailable, "there is no quorum: %s", m.WaitReason())
	}
	if err := m.admission.refresh(ctx); err != nil {
		return "", m.WrapTimeout(ctx, err)
	}
	nodes := m.roster.WithMoves(m.roster.All())
	for _, c := range m.admission.claims().open() {
		nodes = append(nodes, identity.Peer{Node: c.Node, Addr: c.Address})
	}
	i := slices.IndexFunc(nodes, func(p identity.Peer) bool { return p.Addr == address })
	if i < 0 {
		return m.admission.newToken(listTokenLifetime, 0)
	}
	old := nodes[i].Node
	if err := m.CheckReplacement(old); err != nil {
		return "", err
	}
	losses, err := m.groups.Losses(ctx, old)
	if err != nil {
		return "", err
	} else if len(losses) == 0 {
		return m.admission.newToken(listTokenLifetime, old)
	}
	err = ErrLosses(old, losses)
	if errs.KindOf(m.groups.CheckRemoval(old, false)) != errs.NotPermitted { // another replica may return
		return "", errs.Wrap(errs.Unavailable, err, "a node is down")
	}
	return "", hint.Add(err, "restore its directory, or give the data up with a token from dfs node replace %d", old)
}

// ErrLosses is the errs.Lost error that refuses to replace a node, for the results of Groups.Losses.
func ErrLosses(node ids.NodeID, losses []string) error {
	return errs.New(errs.Lost, "node %d has data that no running node has: %s", node, strings.Join(losses, "; "))
}
