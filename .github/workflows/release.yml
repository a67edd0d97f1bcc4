# A tag such as v0.1.0 builds the packages and attaches them to a draft release. Nothing is published to a registry.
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
          rust:1.100-bookworm sh -c 'rustup component add llvm-tools && cargo xtask dist --pgo --out dist tarball debian wheel node'
      - name: Check that the tag names this version
        run: ls dist/*-"${GITHUB_REF_NAME#v}-$(uname -m)"-linux.tar.gz
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - name: Build the browser SDK and the image
        env:
          RUSTUP_TOOLCHAIN: "1.100"
          CARGO_TARGET_DIR: ${{ runner.temp }}/target
        run: |
          sudo chown --recursive "$USER" dist
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --target wasm32-unknown-unknown
          cargo xtask dist --out dist browser
          python3 -B packaging/make_image.py dist
      - name: Install the packages and serve with them
        run: |
          sudo apt-get update
          sudo apt-get install --yes debian-archive-keyring debootstrap lintian systemd-container
          sudo packaging/check dist
          sudo env "PATH=$PATH" python3 -B packaging/check_clean.py dist
      - name: Start the image
        timeout-minutes: 5
        run: |
          docker run --detach --name server --publish 127.0.0.1:6480:6480 "$(jq -r .image packaging/names.json)"
          until [ "$(docker inspect --format '{{.State.Health.Status}}' server)" = healthy ]; do sleep 1; done
          password=$(docker logs server 2>/dev/null | sed -n 's/^  password  //p')
          curl --fail --insecure --user "nodedb:$password" --header 'Content-Type: application/sql' \
            --data 'SELECT 1' https://127.0.0.1:6480/v1/query
      - name: Keep one copy of the browser SDK
        if: runner.arch != 'X64'
        run: rm dist/*-"${GITHUB_REF_NAME#v}".tgz
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: dist/*
          if-no-files-found: error

  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          path: dist
          merge-multiple: true
      - name: Create a draft release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          (cd dist && sha256sum -- * >../SHA256SUMS)
          # The links of the notes are relative to docs/.
          docs=$GITHUB_SERVER_URL/$GH_REPO/blob/$GITHUB_REF_NAME/docs
          sed -E "1d; s|\]\(([^):]+)\)|]($docs/\1)|g" docs/release-notes.md >notes.md
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file notes.md -- dist/* SHA256SUMS
