package properties

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"chronik.dev/chronik/internal/vfs"
)

func TestProviders(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := errors.Join(os.Mkdir("in", 0o700), os.WriteFile(filepath.Join("in", "f"), []byte("k=v"), 0o600),
		os.WriteFile("out", []byte("k=v"), 0o600)); err != nil {
		t.Fatal(err)
	}
	p := Providers{
		FS: vfs.OS, LookupEnv: func(name string) (string, bool) { return "1", name != "A_UNSET" },
		Settings: map[string]string{
			"config.providers":                           "e, f,d,vault",
			"config.providers.e.class":                   providerPackage + "EnvVarConfigProvider",
			"config.providers.e.param.allowlist.pattern": "A.*",
			"config.providers.f.class":                   providerPackage + "FileConfigProvider",
			"config.providers.f.param.allowed.paths":     "in",
			"config.providers.d.class":                   providerPackage + "DirectoryConfigProvider",
			"config.providers.vault.class":               "org.example.Vault",
		},
	}
	if got, err := p.Resolve("${e:A}/${f:in/f:k}/${d:in:f}/${A}"); got != "1/v/k=v/${A}" || err != nil {
		t.Errorf("Resolve with three providers = %q, %v; want \"1/v/k=v/${A}\"", got, err)
	}
	for value, want := range map[string]string{
		"${e:A_UNSET}${e:A}": "is not set", "${e:BA}": "allowlist.pattern", "${f:in/../out:k}": "allowed.paths",
		"${f:in/f:x}": "with the key x", "${f:in:k}": "regular file", "${d:in:../out}": "not a file in",
		"${vault:a:b}": "only Kafka", "${env:A}": "config.providers lacks",
	} {
		if _, err := p.Resolve(value); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", value, err, want)
		}
	}
}
