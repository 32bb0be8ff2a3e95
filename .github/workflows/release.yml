# A tag such as v0.1.0 publishes the packages with their checksums, the image and the book. It needs only the token of
# the repository. GitHub Pages must have the source "GitHub Actions", and its environment must allow these tags.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  packages:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - name: The tag is the version in Cargo.toml, and in the changelog
        run: grep -qx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml && grep -qx "## ${GITHUB_REF_NAME#v}" CHANGELOG.md
      - run: cargo install --locked cargo-deb cargo-generate-rpm
      - run: packaging/build
      - run: sudo apt-get update && sudo apt-get install -y postgresql
      # Its empty cluster takes the port and the socket.
      - run: sudo systemctl stop postgresql
      - run: sudo packaging/test target/packages/*.deb
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ matrix.runner }}
          path: target/packages/matriarch*

  publish:
    needs: packages
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          pattern: packages-*
          path: target/packages
          merge-multiple: true
      - uses: docker/setup-qemu-action@v3
      - uses: docker/setup-buildx-action@v3
      - name: Push the image
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          docker buildx build --push --platform linux/amd64,linux/arm64 --file packaging/container/Containerfile \
            --tag "ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}" target/packages
      - run: packaging/release-files "ghcr.io/${GITHUB_REPOSITORY,,}" >notes.md
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file notes.md target/packages/*

  book:
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: read
      pages: write
      id-token: write
    environment: github-pages
    steps:
      - uses: actions/checkout@v4
      - run: cargo install mdbook --version ^0.4 --locked
      - run: mdbook build docs
      - uses: actions/upload-pages-artifact@v3
        with:
          path: docs/book
      - uses: actions/deploy-pages@v4
