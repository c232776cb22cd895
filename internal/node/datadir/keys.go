package datadir

import (
	"crypto/ed25519"
	"crypto/x509"
	"encoding/json"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"dfs/internal/host/smallfile"
	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
)

// The key directory (mode 0700) and its files. A standalone node has none.
const (
	keysName         = "keys"
	authorityCrtName = "authority.crt"
	authorityKeyName = "authority.key" // mode 0600; optional, see package identity
	nodeCrtName      = "node.crt"
	nodeKeyName      = "node.key" // mode 0600
	ringName         = "ring"     // mode 0600; see KeyState
)

// AuthorityKeyPath is the path of the CA key within a data directory.
const AuthorityKeyPath = keysName + "/" + authorityKeyName

// LoadNodeKey returns this node's private key, generating it on first use.
func LoadNodeKey(data string) (ed25519.PrivateKey, error) {
	dir := filepath.Join(data, keysName)
	path := filepath.Join(dir, nodeKeyName)
	text, err := os.ReadFile(path)
	if err == nil {
		key, err := decodeFile(path, text, identity.DecodeKey)
		return key, hint.Add(err, "remove that file and run this command again")
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return nil, errs.Wrap(errs.IO, err, "read the key of this node")
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, errs.Wrap(errs.IO, err, "create %s", dir)
	}
	key, err := identity.NewKey()
	if err != nil {
		return nil, err
	}
	if text, err = identity.EncodeKey(key); err != nil {
		return nil, err
	}
	return key, smallfile.Replace(path, text)
}

// SaveCertificate writes the certificate of this node.
func SaveCertificate(data string, der []byte) error {
	return smallfile.Replace(filepath.Join(data, keysName, nodeCrtName), identity.EncodeCertificate(der))
}

// SaveAuthority writes the CA certificate and, if available, the CA key.
func SaveAuthority(data string, a *identity.Authority) error {
	dir := filepath.Join(data, keysName)
	if a.Key != nil {
		text, err := identity.EncodeKey(a.Key)
		if err != nil {
			return err
		}
		if err := smallfile.Replace(filepath.Join(dir, authorityKeyName), text); err != nil {
			return err
		}
	}
	return smallfile.Replace(filepath.Join(dir, authorityCrtName), identity.EncodeCertificate(a.Cert.Raw))
}

// LoadCredentials reads this node's TLS credentials. It fails with errs.Corrupt if a required file
// is missing or damaged.
func LoadCredentials(data string, clock func() time.Time) (*identity.Credentials, error) {
	state, err := readKeyFile(data)
	if err != nil {
		return nil, err
	}
	if state.Install != nil {
		c, err := decodeCredentials(state.Install, clock)
		return c, withKeysHint(err, data)
	}
	files := map[string][]byte{}
	for _, name := range []string{authorityCrtName, authorityKeyName, nodeCrtName, nodeKeyName} {
		text, err := os.ReadFile(filepath.Join(data, keysName, name))
		missing := errors.Is(err, fs.ErrNotExist)
		if missing && name != authorityKeyName {
			return nil, withKeysHint(errs.New(errs.Corrupt, "%s is missing", name), data)
		}
		if err != nil && !missing {
			return nil, errs.Wrap(errs.IO, err, "read the keys of this node")
		}
		files[name] = text
	}
	c, err := decodeCredentials(files, clock)
	return c, withKeysHint(err, data)
}

// KeyState is what a node stores about rotations.
type KeyState struct {
	Ring  *identity.Ring `json:"ring"` // as last seen, for the times without a quorum; never nil
	Spare identity.Spare `json:"spare,omitzero"`
	// Believed is the result of identity.Ring.Reachable, until the node has stored a ring with another authority.
	Believed []identity.Fingerprint `json:"believed,omitempty"`
}

// Recovered returns the state with which a node continues after a forced recovery; see identity.Ring.Reachable.
func (s KeyState) Recovered(node ids.NodeID, generation int) KeyState {
	ring, believed := s.Ring.Reachable(node, generation)
	return KeyState{Ring: ring, Spare: s.Spare, Believed: append(believed, s.Believed...)}
}

// keyFile is the content of the file ringName.
type keyFile struct {
	KeyState
	// Install, while it is set, has the true contents of the other key files. They cannot be replaced in
	// one step.
	Install map[string][]byte `json:"install,omitempty"`
}

func readKeyFile(data string) (keyFile, error) {
	f := keyFile{KeyState: KeyState{Ring: new(identity.Ring)}}
	text, err := os.ReadFile(filepath.Join(data, keysName, ringName))
	if errors.Is(err, fs.ErrNotExist) {
		return f, nil
	} else if err != nil {
		return f, errs.Wrap(errs.IO, err, "read the keys of this node")
	}
	if text, ok := smallfile.CheckedText(text); !ok || json.Unmarshal(text, &f) != nil || f.Ring == nil {
		return f, withKeysHint(damaged(ringName), data)
	}
	return f, nil
}

// write stores f, and then carries out f.Install. kept may be nil.
func (f keyFile) write(data string, kept *keptFiles) error {
	dir := filepath.Join(data, keysName)
	text, err := smallfile.CheckedJSON(filepath.Join(dir, ringName), &f)
	if err != nil {
		return err
	}
	if err := kept.replace(filepath.Join(dir, ringName), text); err != nil || f.Install == nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(f.Install)) {
		if err := kept.replace(filepath.Join(dir, name), f.Install[name]); err != nil {
			return err
		}
	}
	return keyFile{KeyState: f.KeyState}.write(data, kept)
}

// SaveRing writes the KeyState of a node that is joining.
func SaveRing(data string, r *identity.Ring) error {
	return keyFile{KeyState: KeyState{Ring: r}}.write(data, nil)
}

// LoadKeyState reads the node's KeyState, and finishes an InstallKeys that was interrupted.
func (d *Dir) LoadKeyState() (KeyState, error) {
	f, err := readKeyFile(d.Path)
	if err == nil && f.Install != nil {
		err = f.write(d.Path, d.kept)
	}
	return f.KeyState, err
}

// SaveKeyState durably replaces the node's KeyState. After a failure of InstallKeys, the caller must
// repeat that first.
func (d *Dir) SaveKeyState(s KeyState) error { return keyFile{KeyState: s}.write(d.Path, d.kept) }

// InstallKeys is SaveKeyState, and replaces the node's credentials in the same atomic step.
func (d *Dir) InstallKeys(s KeyState, a *identity.Authority, key ed25519.PrivateKey, cert *x509.Certificate) error {
	authorityKey, err1 := identity.EncodeKey(a.Key)
	nodeKey, err2 := identity.EncodeKey(key)
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	return keyFile{s, map[string][]byte{
		authorityCrtName: identity.EncodeCertificate(a.Cert.Raw), authorityKeyName: authorityKey,
		nodeCrtName: identity.EncodeCertificate(cert.Raw), nodeKeyName: nodeKey,
	}}.write(d.Path, d.kept)
}

// withKeysHint says how to recover from unusable keys.
func withKeysHint(err error, data string) error {
	if err == nil {
		return nil
	}
	err = errs.Wrap(errs.KindOf(err), err, "%s", filepath.Join(data, keysName))
	return withRestoreHint(err, data, "that directory")
}

func decodeCredentials(files map[string][]byte, clock func() time.Time) (*identity.Credentials, error) {
	var authorityKey ed25519.PrivateKey
	var err error
	if text := files[authorityKeyName]; text != nil {
		if authorityKey, err = decodeFile(authorityKeyName, text, identity.DecodeKey); err != nil {
			return nil, err
		}
	}
	der, err := decodeFile(authorityCrtName, files[authorityCrtName], identity.DecodeCertificate)
	if err != nil {
		return nil, err
	}
	authority, err := identity.ParseAuthority(der, authorityKey)
	if err != nil {
		return nil, err
	}
	key, err := decodeFile(nodeKeyName, files[nodeKeyName], identity.DecodeKey)
	if err != nil {
		return nil, err
	}
	if der, err = decodeFile(nodeCrtName, files[nodeCrtName], identity.DecodeCertificate); err != nil {
		return nil, err
	}
	return identity.NewCredentials(authority, der, key, clock)
}

// decodeFile decodes text, adding path to any error.
func decodeFile[T any](path string, text []byte, decode func([]byte) (T, error)) (T, error) {
	v, err := decode(text)
	if err != nil {
		err = errs.Wrap(errs.KindOf(err), err, "%s", path)
	}
	return v, err
}
