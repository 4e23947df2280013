package main

import (
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
)

func TestDamageOfStateFileWithOneCopy(t *testing.T) {
	dir, rng := t.TempDir(), rand.New(rand.NewPCG(1, 1))
	for range 20 {
		if err := os.WriteFile(filepath.Join(dir, "manifest.1"), []byte("state"), 0o644); err != nil {
			t.Fatal(err)
		}
		if _, err := damageFiles(rng, dir, func(string) bool { return true }); err != nil {
			t.Fatal(err)
		}
	}
}
