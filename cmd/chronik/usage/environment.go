package usage

import (
	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/internal/client/dial"
)

// Environment variables that stand for flags rather than configuration keys.
const (
	EnvListen      = config.EnvPrefix + "LISTEN"
	EnvAdminListen = config.EnvPrefix + "ADMIN_LISTEN"
	EnvPeerListen  = config.EnvPrefix + "PEER_LISTEN"
	EnvConfig      = config.EnvPrefix + "CONFIG"
	EnvBootstrap   = dial.EnvBootstrap

	EnvCommandConfig = dial.EnvCommandConfig
	EnvAdminCA       = config.EnvPrefix + "ADMIN_CA"
	EnvAdminToken    = config.EnvPrefix + "ADMIN_TOKEN_FILE"
	EnvContext       = config.EnvPrefix + "CONTEXT"
	EnvContextsFile  = config.EnvPrefix + "CONTEXTS_FILE"
)

// NonSettingEnvVars returns the environment variables that must not be parsed as configuration keys of a node.
func NonSettingEnvVars() []string {
	return []string{
		EnvListen, EnvAdminListen, EnvPeerListen, EnvConfig, EnvBootstrap, EnvCommandConfig, EnvAdminCA, EnvAdminToken,
		EnvContext, EnvContextsFile,
	}
}
