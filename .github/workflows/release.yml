# A tag such as v0.1.0 builds the packages and attaches them to a draft release.
name: release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  build:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      # In Debian 12, so that the binary needs no newer C library.
      - name: Build the packages
        run: >-
          docker run --rm --volume "$PWD:/source" --workdir /source
          --env SOURCE_DATE_EPOCH="$(git log -1 --format=%ct)"
          rust:1.95-bookworm sh -c 'rustup component add llvm-tools && cargo xtask dist --pgo --out dist'
      - name: Check that the tag names this version
        run: ls dist/nodedb_"${GITHUB_REF_NAME#v}"_*.deb
      - name: Install the package and serve with it
        run: |
          sudo apt-get update
          sudo apt-get install --yes debian-archive-keyring debootstrap lintian systemd-container
          sudo packaging/check dist
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: |
            dist/*.deb
            dist/*.tar.gz
          if-no-files-found: error

  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          merge-multiple: true
      - name: Create a draft release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          sha256sum -- *.deb *.tar.gz >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --generate-notes -- *.deb *.tar.gz SHA256SUMS
