package node

import (
	"net"

	"dfs/internal/fabric/tcp"
	"dfs/internal/host/mount"
)

// UpgradeState is the state that one incarnation passes to the next in a live upgrade or a repair.
type UpgradeState struct {
	mount.Upgrade            // its Mount is nil once it is held
	held          mount.Held // the mount, from the start of an incarnation until one serves
}

// close closes the descriptors that were not taken over, which aborts the mount. s may be nil.
func (s *UpgradeState) close() {
	if s == nil {
		return
	}
	s.Upgrade.Close()
	if s.held != nil {
		s.held.Abort()
		s.held = nil
	}
}

func (s *UpgradeState) hasMount() bool { return s != nil && (s.Mount != nil || s.held != nil) }

// hold makes the mount wait until an incarnation serves, which may not be the next one if that needs a
// repair. If it fails, the mount is aborted. s may be nil.
func (s *UpgradeState) hold(mounter mount.Mounter, c Config) (err error) {
	if s != nil && s.Mount != nil {
		s.held, err = mounter.Hold(c, *s.Mount)
		s.Mount = nil
	}
	return err
}

// listen returns the inherited listener if there is one, and otherwise listens on address. The inherited
// port stays open until the node serves, because peers fence a node whose port is closed.
func (s *UpgradeState) listen(address string) (net.Listener, error) {
	if s == nil || s.Port == nil {
		return tcp.Listen(address)
	}
	return tcp.ListenFile(s.Port)
}
