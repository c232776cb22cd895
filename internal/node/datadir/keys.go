package datadir

import (
	"crypto/ed25519"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// The key directory (mode 0700) and its files. It exists only in dynamic clusters.
const (
	keysName         = "keys"
	authorityCrtName = "authority.crt"
	authorityKeyName = "authority.key" // mode 0600; optional, see package identity
	nodeCrtName      = "node.crt"
	nodeKeyName      = "node.key" // mode 0600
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
	return key, ReplaceFile(path, text)
}

// SaveCertificate writes the certificate of this node.
func SaveCertificate(data string, der []byte) error {
	return ReplaceFile(filepath.Join(data, keysName, nodeCrtName), identity.EncodeCertificate(der))
}

// SaveAuthority writes the CA certificate and, if available, the CA key.
func SaveAuthority(data string, a *identity.Authority) error {
	dir := filepath.Join(data, keysName)
	if a.Key != nil {
		text, err := identity.EncodeKey(a.Key)
		if err != nil {
			return err
		}
		if err := ReplaceFile(filepath.Join(dir, authorityKeyName), text); err != nil {
			return err
		}
	}
	return ReplaceFile(filepath.Join(dir, authorityCrtName), identity.EncodeCertificate(a.Cert.Raw))
}

// LoadCredentials reads this node's TLS credentials. It fails with errs.Corrupt if a required file
// is missing or damaged.
func LoadCredentials(data string, clock func() time.Time) (*identity.Credentials, error) {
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
