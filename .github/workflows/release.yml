# Publishes a release for a tag `vVERSION`, under the name of whichever repository this is.
name: Release

on:
  push:
    tags: ['v*']

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/ci.yml

  nightly:
    uses: ./.github/workflows/nightly.yml

  build:
    runs-on: ubuntu-latest
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Check that the tag names the version of the program
        run: grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Build
        shell: bash
        run: |
          git config --global --add safe.directory "$PWD"
          cargo xtask release \
            --url "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$GITHUB_REF_NAME" \
            --image "ghcr.io/${GITHUB_REPOSITORY,,}"
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: target/dist

  publish:
    needs: [test, nightly, build]
    runs-on: ubuntu-latest
    permissions:
      contents: write
      packages: write
      id-token: write
      attestations: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: dist
      - uses: actions/attest-build-provenance@v2
        with:
          subject-path: '*'
      - name: Find out whether this is the highest version that is no preview
        run: |
          gh api --paginate "repos/$GITHUB_REPOSITORY/tags" --jq '.[].name' >"$RUNNER_TEMP/tags"
          highest=$(grep -xE 'v[0-9.]+' "$RUNNER_TEMP/tags" | sort -V | tail -n 1)
          if [ "$highest" = "$GITHUB_REF_NAME" ]; then echo LATEST=true; else echo LATEST=false; fi >>"$GITHUB_ENV"
      - name: Push the image for both processors, and the chart
        run: |
          sha256sum --check SHA256SUMS
          image=ghcr.io/${GITHUB_REPOSITORY,,}
          podman login --username "$GITHUB_ACTOR" --password-stdin ghcr.io <<<"$GH_TOKEN"
          podman manifest create weft
          for file in weft-*.oci.tar; do podman manifest add weft "oci-archive:$file"; done
          podman manifest push --all weft "$image:${GITHUB_REF_NAME#v}"
          if "$LATEST"; then podman manifest push --all weft "$image:latest"; fi
          helm registry login --username "$GITHUB_ACTOR" --password-stdin ghcr.io <<<"$GH_TOKEN"
          helm push "weft-${GITHUB_REF_NAME#v}.tgz" "oci://$image/charts"
      # The release comes last, so that all that its notes name exists.
      - name: Publish the files
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,}
          home=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY
          gh release create "$GITHUB_REF_NAME" ./* --repo "$GITHUB_REPOSITORY" --verify-tag --latest="$LATEST" --notes-file - <<END
          Install or upgrade weft on a host, as root:

              curl -fsSL $home/releases/download/$GITHUB_REF_NAME/install.sh | sh

          The image is \`$image:${GITHUB_REF_NAME#v}\`, and the Helm chart is \`oci://$image/charts/weft\`.
          Before an upgrade, read the [changelog]($home/blob/$GITHUB_REF_NAME/CHANGELOG.md).
          END
